import com.datastax.oss.driver.api.core.AllNodesFailedException;
import com.datastax.oss.driver.api.core.ConsistencyLevel;
import com.datastax.oss.driver.api.core.CqlSession;
import com.datastax.oss.driver.api.core.cql.BatchStatement;
import com.datastax.oss.driver.api.core.cql.BatchType;
import com.datastax.oss.driver.api.core.cql.PreparedStatement;
import com.datastax.oss.driver.api.core.cql.SimpleStatement;
import com.datastax.oss.driver.api.core.servererrors.InvalidQueryException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.time.Instant;
import java.util.Set;

/** Apache's driver with its default configuration: schema, prepared statements, a batch, paging and a condition. */
public class CassandraQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            try (var session = connect()) {
                define(session, "CREATE KEYSPACE chat WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}");
                define(session, """
                        CREATE TABLE chat.messages (room int, number int, sent timestamp, tags set<text>,
                        PRIMARY KEY (room, number)) WITH CLUSTERING ORDER BY (number DESC)""");
                define(session, "CREATE TABLE chat.visits (site text PRIMARY KEY, total counter)");
                var table = session.getMetadata().getKeyspace("chat").orElseThrow().getTable("messages").orElseThrow();
                QuickStart.expect(2, table.getPrimaryKey().size());
                var insert = session.prepare("INSERT INTO chat.messages (room, number, sent, tags) VALUES (?, ?, ?, ?)");
                round(session, insert, 1);
                QuickStart.awaitKill();
                awaitConnection(session);
                round(session, insert, 2);
            }
        });
    }

    static CqlSession connect() {
        var port = Integer.parseInt(QuickStart.env("CASSANDRA_PORT"));
        return CqlSession.builder()
                .addContactPoint(new InetSocketAddress(QuickStart.env("CASSANDRA_CONTACT_POINTS"), port))
                .withLocalDatacenter("datacenter1")
                .withAuthCredentials(QuickStart.env("CASSANDRA_USERNAME"), QuickStart.env("CASSANDRA_PASSWORD"))
                .build();
    }

    /** The driver waits a second before it reads a changed schema, which leaves too little of its default 2 s. */
    static void define(CqlSession session, String statement) {
        session.execute(SimpleStatement.newInstance(statement).setTimeout(Duration.ofSeconds(60)));
    }

    /** The driver sees one host, and fails every statement until it has connected to that again. */
    static void awaitConnection(CqlSession session) throws InterruptedException {
        while (true) {
            try {
                session.execute("SELECT release_version FROM system.local");
                return;
            } catch (AllNodesFailedException error) {
                Thread.sleep(100);
            }
        }
    }

    static void round(CqlSession session, PreparedStatement insert, int room) throws Exception {
        var sent = Instant.parse("2024-05-17T12:30:00Z");
        var batch = BatchStatement.builder(BatchType.LOGGED);
        for (int number = 0; number < 25; number++) {
            batch.addStatement(insert.bind(room, number, sent, Set.of("new")));
        }
        session.execute(batch.build());
        session.execute("UPDATE chat.visits SET total = total + ? WHERE site = ?", 1L, "home");

        var select = SimpleStatement.newInstance("SELECT * FROM chat.messages").setConsistencyLevel(ConsistencyLevel.QUORUM);
        var rows = session.execute(select.setPageSize(10)).all();
        QuickStart.expect(25 * room, rows.size());
        QuickStart.expect(24, rows.get(0).getInt("number"));
        QuickStart.expect(sent, rows.get(0).getInstant("sent"));
        QuickStart.expect(Set.of("new"), rows.get(0).getSet("tags", String.class));
        QuickStart.expect((long) room, session.execute(select.setQuery("SELECT total FROM chat.visits")).one().getLong(0));
        var claim = session.prepare("INSERT INTO chat.messages (room, number) VALUES (:room, 0) IF NOT EXISTS");
        QuickStart.expect(false, session.execute(claim.bind().setInt("room", room)).wasApplied());
        QuickStart.expectError(InvalidQueryException.class, () -> session.execute("SELECT * FROM chat.absent"));
    }
}
