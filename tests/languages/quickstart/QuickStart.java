import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Objects;
import java.util.concurrent.Callable;

/** What the Java programs share. tests/compatibility/across_kill.py describes how they talk to their test. */
public final class QuickStart {
    private QuickStart() {}

    public interface Program {
        void run() throws Exception;
    }

    /** Runs a program and exits, because a client's threads would keep the JVM alive after a failure. */
    public static void run(Program program) {
        try {
            program.run();
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.out.println("done");
        System.exit(0);
    }

    /** Returns when the test has killed a node. */
    public static void awaitKill() throws IOException {
        System.out.println("ready");
        expect("killed", new BufferedReader(new InputStreamReader(System.in)).readLine());
    }

    public static void expect(Object expected, Object actual) {
        if (!Objects.deepEquals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    /** Returns the exception that the program must throw. */
    public static <T extends Exception> T expectError(Class<T> type, Program program) throws Exception {
        try {
            program.run();
        } catch (Exception error) {
            if (type.isInstance(error)) {
                return type.cast(error);
            }
            throw error;
        }
        throw new AssertionError("expected " + type.getName());
    }

    /** Repeats a call that is safe to repeat while it throws this type of exception. The test limits the time. */
    public static <T> T retry(Class<? extends Exception> type, Callable<T> call) throws Exception {
        while (true) {
            try {
                return call.call();
            } catch (Exception error) {
                if (!type.isInstance(error)) {
                    throw error;
                }
                System.err.println("retrying after " + error);
                Thread.sleep(100);
            }
        }
    }

    public static String env(String name) {
        return Objects.requireNonNull(System.getenv(name), name + " is not set");
    }
}
