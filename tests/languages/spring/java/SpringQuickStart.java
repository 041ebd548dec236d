import java.util.Collection;
import org.springframework.boot.SpringApplication;
import shop.Shop;
import shop.Store;

/** Spring Boot with all its data modules. Each store works through its repository, before and after the kill. */
public class SpringQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var stores = SpringApplication.run(Shop.class, arguments).getBeansOfType(Store.class).values();
            QuickStart.expect(8, stores.size());
            round(stores, 1);
            QuickStart.awaitKill();
            round(stores, 2);
        });
    }

    /** Spring starts slowly, so one run reports the failures of all stores. */
    static void round(Collection<Store> stores, int round) {
        var failures = new AssertionError("round " + round + " has failed");
        for (var store : stores) {
            try {
                // As with the plain drivers, a pooled connection that the kill has broken fails once.
                QuickStart.retry(RuntimeException.class, store::count);
                store.round(round);
            } catch (Exception | AssertionError error) {
                failures.addSuppressed(error);
            }
        }
        if (failures.getSuppressed().length > 0) {
            throw failures;
        }
    }
}
