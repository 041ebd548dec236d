import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.sql.SQLException;
import java.util.concurrent.Executors;

/** Stores each order through HikariCP's default pool. */
public class PooledService {
    static final HikariDataSource pool = new HikariDataSource();

    public static void main(String[] arguments) throws Exception {
        pool.setJdbcUrl("jdbc:postgresql://" + QuickStart.env("PGHOST") + ":" + QuickStart.env("PGPORT") + "/tenfold");
        pool.setUsername(QuickStart.env("PGUSER"));
        pool.setPassword(QuickStart.env("PGPASSWORD"));
        pool.getConnection().close();
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(QuickStart.env("PORT"))), 0);
        server.createContext("/orders/", PooledService::place);
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
    }

    static void place(HttpExchange exchange) throws IOException {
        try (var connection = pool.getConnection();
                var insert = connection.prepareStatement("insert into orders values (?)")) {
            insert.setString(1, exchange.getRequestURI().getPath());
            insert.executeUpdate();
            exchange.sendResponseHeaders(201, -1);
        } catch (SQLException error) {
            exchange.sendResponseHeaders(500, 0);
            exchange.getResponseBody().write(error.getMessage().getBytes());
        }
        exchange.close();
    }
}
