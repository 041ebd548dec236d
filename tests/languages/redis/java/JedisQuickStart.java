import java.net.URI;
import java.util.List;
import java.util.Map;
import redis.clients.jedis.RedisClient;
import redis.clients.jedis.exceptions.JedisConnectionException;
import redis.clients.jedis.params.SetParams;

/** Jedis with its default pool: commands, a pipeline, a transaction, a script and a blocking pop. */
public class JedisQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            try (var redis = RedisClient.create(URI.create(QuickStart.env("REDIS_URL")))) {
                round(redis, 1);
                QuickStart.awaitKill();
                // Jedis repeats no command. It throws if a pooled connection is broken, or after 2 s without a reply.
                QuickStart.expect("100", QuickStart.retry(JedisConnectionException.class, () -> redis.get("visits")));
                round(redis, 2);
                QuickStart.expect(List.of("job 1", "job 2"), redis.lrange("jobs", 0, -1));
            }
        });
    }

    static void round(RedisClient redis, long round) {
        QuickStart.expect("OK", redis.set("greeting", "hello " + round, SetParams.setParams().ex(3600)));
        QuickStart.expect("hello " + round, redis.get("greeting"));
        redis.hset("user", Map.of("name", "Ann", "round", "" + round));
        QuickStart.expect(Map.of("name", "Ann", "round", "" + round), redis.hgetAll("user"));
        QuickStart.expect(1.5 * round, redis.zincrby("scores", 1.5, "Ann"));

        try (var pipeline = redis.pipelined()) {
            for (int n = 0; n < 100; n++) {
                pipeline.incr("visits");
            }
        }
        QuickStart.expect("" + 100 * round, redis.eval("return redis.call('get', KEYS[1])", 1, "visits"));

        try (var transaction = redis.multi()) {
            transaction.rpush("jobs", "job " + round);
            transaction.rpush("inbox", "letter " + round);
            QuickStart.expect(List.of(round, 1L), transaction.exec());
        }
        QuickStart.expect(List.of("inbox", "letter " + round), redis.blpop(5, "inbox"));
    }
}
