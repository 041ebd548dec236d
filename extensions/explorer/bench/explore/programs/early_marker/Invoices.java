import java.net.URI;
import java.util.List;
import redis.clients.jedis.RedisClient;

/** Queues one invoice for each order, with Jedis. The naive version marks an order as billed before it has done so. */
public class Invoices {
    static final List<String> ORDERS = List.of("a", "b");
    static final String BILL_ONCE =
            "if redis.call('sadd', KEYS[1], ARGV[1]) == 1 then redis.call('rpush', KEYS[2], ARGV[1]) end";

    public static void main(String[] arguments) {
        try (var redis = RedisClient.create(URI.create(System.getenv("REDIS_URL")))) {
            if (arguments[0].equals("work")) {
                work(redis, List.of(arguments).contains("--naive"));
            } else {
                check(redis);
            }
        }
    }

    static void work(RedisClient redis, boolean isNaive) {
        for (var order : ORDERS) {
            if (!isNaive) {
                redis.eval(BILL_ONCE, List.of("billed", "invoices"), List.of(order));
            } else if (redis.sadd("billed", order) == 1) {
                redis.rpush("invoices", order);
            }
        }
    }

    static void check(RedisClient redis) {
        var invoices = redis.lrange("invoices", 0, -1);
        if (!invoices.equals(ORDERS)) {
            System.err.println("invoices: " + invoices);
            System.exit(1);
        }
    }
}
