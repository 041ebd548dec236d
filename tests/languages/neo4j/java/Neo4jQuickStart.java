import java.time.LocalDate;
import java.time.ZonedDateTime;
import java.util.List;
import java.util.Map;
import org.neo4j.driver.AuthTokens;
import org.neo4j.driver.Driver;
import org.neo4j.driver.GraphDatabase;
import org.neo4j.driver.QueryConfig;
import org.neo4j.driver.Values;
import org.neo4j.driver.exceptions.ClientException;

/** Neo4j's driver with its default configuration: queries, transactions, paths, temporal values and errors. */
public class Neo4jQuickStart {
    public static void main(String[] arguments) {
        QuickStart.run(() -> {
            var login = AuthTokens.basic(QuickStart.env("NEO4J_USERNAME"), QuickStart.env("NEO4J_PASSWORD"));
            try (var driver = GraphDatabase.driver(QuickStart.env("NEO4J_URI"), login)) {
                driver.verifyConnectivity();
                driver.executableQuery("CREATE CONSTRAINT FOR (p:Person) REQUIRE p.name IS UNIQUE").execute();
                round(driver, 1);
                QuickStart.awaitKill();
                round(driver, 2);
            }
        });
    }

    static void round(Driver driver, int round) throws Exception {
        var seen = ZonedDateTime.parse("2024-03-31T03:30+02:00[Europe/Paris]");
        var created = driver.executableQuery("""
                MERGE (a:Person {name: 'Ada'})
                CREATE p = (a)-[:KNOWS {since: $since}]->(:Person {name: $name, seen: $seen}) RETURN p""")
                .withParameters(Map.of("name", "friend " + round, "since", LocalDate.of(2020, 1, round), "seen", seen))
                .withConfig(QueryConfig.builder().withDatabase("neo4j").build())
                .execute();
        var path = created.records().get(0).get("p").asPath();
        QuickStart.expect(seen, path.end().get("seen").asZonedDateTime());
        QuickStart.expect(LocalDate.of(2020, 1, round), path.relationships().iterator().next().get("since").asLocalDate());
        QuickStart.expect(1, created.summary().counters().relationshipsCreated());

        try (var session = driver.session()) {
            var visit = "MERGE (c:Counter) SET c.visits = coalesce(c.visits, 0) + 1 RETURN c.visits";
            QuickStart.expect(round, session.executeWrite(tx -> tx.run(visit).single().get(0).asInt()));
            try (var tx = session.beginTransaction()) {
                tx.run("MATCH (n) DETACH DELETE n").consume();
                tx.rollback();
            }
            var duplicate = QuickStart.expectError(
                    ClientException.class, () -> session.run("CREATE (:Person {name: 'Ada'})").consume());
            QuickStart.expect("Neo.ClientError.Schema.ConstraintValidationFailed", duplicate.code());

            var friends = "MATCH (:Person {name: 'Ada'})-[:KNOWS]->(f) RETURN f.name ORDER BY f.name";
            var names = session.executeRead(tx -> tx.run(friends).list(row -> row.get(0).asString()));
            QuickStart.expect(List.of("friend 1", "friend 2").subList(0, round), names);
            var pages = session.run("UNWIND range(1, $last) AS n RETURN n", Values.parameters("last", 2500));
            QuickStart.expect(2500, pages.list().size());
        }
    }
}
