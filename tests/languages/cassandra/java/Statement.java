import com.datastax.oss.driver.api.core.CqlSession;
import com.datastax.oss.driver.api.core.DriverException;
import com.datastax.oss.driver.api.core.cql.SimpleStatement;
import java.net.InetSocketAddress;

/** Runs one statement, marked as `plain` or `idempotent`, and prints `ok` or `failed`. See test_retries.py. */
public class Statement {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var port = Integer.parseInt(QuickStart.env("CASSANDRA_PORT"));
            var session = CqlSession.builder()
                    .addContactPoint(new InetSocketAddress(QuickStart.env("CASSANDRA_CONTACT_POINTS"), port))
                    .withLocalDatacenter("datacenter1")
                    .build();
            var statement = SimpleStatement.newInstance(arguments[0]);
            try {
                session.execute(arguments[1].equals("idempotent") ? statement.setIdempotent(true) : statement);
                System.out.println("ok");
            } catch (DriverException error) {
                System.err.println(error);
                System.out.println("failed");
            }
        });
    }
}
