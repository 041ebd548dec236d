import org.redisson.Redisson;
import org.redisson.api.BatchOptions;
import org.redisson.api.BatchOptions.ExecutionMode;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;
import org.redisson.config.Config;

/** Redisson with its defaults: a map, a lock, and batches whose replies are turned off with CLIENT REPLY. */
public class RedissonQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var config = new Config();
            config.useSingleServer().setAddress(QuickStart.env("REDIS_URL"));
            var redis = Redisson.create(config);
            round(redis, 1);
            QuickStart.awaitKill();
            QuickStart.expect(20L, QuickStart.retry(RedisException.class, () -> redis.getAtomicLong("visits").get()));
            round(redis, 2);
            redis.shutdown();
        });
    }

    static void round(RedissonClient redis, long round) {
        var lock = redis.getLock("report");
        lock.lock();
        redis.getMap("user").put("round", round);
        lock.unlock();
        QuickStart.expect(round, redis.getMap("user").get("round"));

        for (var mode : new ExecutionMode[] {ExecutionMode.IN_MEMORY, ExecutionMode.IN_MEMORY_ATOMIC}) {
            var batch = redis.createBatch(BatchOptions.defaults().executionMode(mode).skipResult());
            for (int n = 0; n < 10; n++) {
                batch.getAtomicLong("visits").incrementAndGetAsync();
            }
            batch.execute();
        }
        QuickStart.expect(20 * round, redis.getAtomicLong("visits").get());
    }
}
