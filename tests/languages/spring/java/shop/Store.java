package shop;

import java.util.Objects;
import org.springframework.dao.OptimisticLockingFailureException;

/** What the application does with one data module. Java lets no package import QuickStart, so it has its own checks. */
public interface Store {
    /** Writes new entities, and checks them together with those of the earlier rounds. The first round is 1. */
    void round(int round) throws Exception;

    /** A read, which is safe to repeat. */
    long count();

    default void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    default void expectConflict(Runnable staleWrite) {
        try {
            staleWrite.run();
        } catch (OptimisticLockingFailureException expected) {
            return;
        }
        throw new AssertionError("a stale entity was saved");
    }
}
