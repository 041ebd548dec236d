import io.lettuce.core.LettuceFutures;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisFuture;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.pubsub.RedisPubSubAdapter;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;

/** Lettuce with its default options: the synchronous, asynchronous and reactive APIs, and a subscription. */
public class LettuceQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var client = RedisClient.create(QuickStart.env("REDIS_URL"));
            var connection = client.connect();
            var messages = new LinkedBlockingQueue<String>();
            var subscriber = client.connectPubSub();
            subscriber.addListener(new RedisPubSubAdapter<>() {
                @Override
                public void message(String channel, String message) {
                    messages.add(message);
                }
            });
            subscriber.sync().subscribe("news");
            round(connection, messages, 1);
            QuickStart.awaitKill();
            round(connection, messages, 2);
            QuickStart.expect(List.of("job 1", "job 2"), connection.sync().lrange("jobs", 0, -1));
            client.shutdown();
        });
    }

    static void round(StatefulRedisConnection<String, String> connection, BlockingQueue<String> messages, int round)
            throws Exception {
        var redis = connection.sync();
        QuickStart.expect("OK", redis.set("greeting", "hello " + round));
        QuickStart.expect("hello " + round, connection.reactive().get("greeting").block());
        redis.hset("user", Map.of("name", "Ann", "round", "" + round));
        QuickStart.expect(Map.of("name", "Ann", "round", "" + round), redis.hgetall("user"));

        var replies = IntStream.range(0, 100).mapToObj(n -> connection.async().incr("visits")).toArray(RedisFuture[]::new);
        QuickStart.expect(true, LettuceFutures.awaitAll(Duration.ofSeconds(60), replies));
        String visits = redis.eval("return redis.call('get', KEYS[1])", ScriptOutputType.VALUE, "visits");
        QuickStart.expect("" + 100 * round, visits);

        redis.multi();
        redis.rpush("jobs", "job " + round);
        redis.incr("rounds");
        QuickStart.expect(List.of((long) round, (long) round), redis.exec().stream().toList());

        // Lettuce subscribes again by itself if its connection breaks. A message before that is lost, as on Redis.
        String message;
        do {
            redis.publish("news", "round " + round);
            message = messages.poll(1, TimeUnit.SECONDS);
        } while (!("round " + round).equals(message));
    }
}
