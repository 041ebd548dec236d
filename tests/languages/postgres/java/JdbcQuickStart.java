import com.zaxxer.hikari.HikariDataSource;
import java.io.StringReader;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import org.postgresql.PGConnection;

/** JDBC with a pool of HikariCP: a batch, server-side prepared statements, a cursor, COPY and a lost transaction. */
public class JdbcQuickStart {
    public static void main(String[] arguments) {
        // HikariCP hands out a connection unchecked for 500 ms after its last use or its creation, even a dead one.
        System.setProperty("com.zaxxer.hikari.aliveBypassWindowMs", "0");
        QuickStart.run(() -> {
            var url = URI.create(QuickStart.env("DATABASE_URL"));
            var login = url.getUserInfo().split(":");
            try (var pool = new HikariDataSource()) {
                pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
                pool.setUsername(login[0]);
                pool.setPassword(login[1]);
                try (var connection = pool.getConnection()) {
                    connection.createStatement().execute("create table orders (id int primary key, note text)");
                    round(connection, 1);
                    connection.createStatement().execute("insert into orders values (-1, 'never committed')");
                    QuickStart.awaitKill();
                    QuickStart.expectError(SQLException.class, connection::commit);
                }
                try (var connection = pool.getConnection()) {
                    round(connection, 2);
                }
            }
        });
    }

    static void round(Connection connection, int round) throws Exception {
        connection.setAutoCommit(false);
        try (var insert = connection.prepareStatement("insert into orders values (?, ?)")) {
            for (int id = 100 * round - 99; id < 100 * round; id++) {
                insert.setInt(1, id);
                insert.setString(2, "café");
                insert.addBatch();
            }
            insert.executeBatch();
        }
        var copy = connection.unwrap(PGConnection.class).getCopyAPI();
        QuickStart.expect(1L, copy.copyIn("copy orders from stdin", new StringReader(100 * round + "\tcafé\n")));
        connection.commit();

        var duplicate = QuickStart.expectError(
                SQLException.class, () -> connection.createStatement().execute("insert into orders values (1)"));
        QuickStart.expect("23505", duplicate.getSQLState());
        connection.rollback();

        try (var select = connection.prepareStatement("select id, note from orders order by id")) {
            select.setFetchSize(30);
            int count = 0;
            for (var rows = select.executeQuery(); rows.next(); ) {
                QuickStart.expect(++count + " café", rows.getInt(1) + " " + rows.getString(2));
            }
            QuickStart.expect(100 * round, count);
        }
        connection.commit();
    }
}
