// Neo4j's driver with its default configuration: queries, transactions, paths, temporal values and errors.
package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/neo4j/neo4j-go-driver/v6/neo4j"
	. "quickstart"
)

var ctx = context.Background()

func main() {
	driver := Must(neo4j.NewDriver(Env("NEO4J_URI"), neo4j.BasicAuth(Env("NEO4J_USERNAME"), Env("NEO4J_PASSWORD"), "")))
	Check(driver.VerifyConnectivity(ctx))
	query(driver, "CREATE CONSTRAINT FOR (p:Person) REQUIRE p.name IS UNIQUE", nil)
	round(driver, 1)
	AwaitKill()
	round(driver, 2)
	Check(driver.Close(ctx))
	Done()
}

func query(driver neo4j.Driver, text string, parameters map[string]any) *neo4j.EagerResult {
	database := neo4j.ExecuteQueryWithDatabase("neo4j")
	return Must(neo4j.ExecuteQuery(ctx, driver, text, parameters, neo4j.EagerResultTransformer, database))
}

func round(driver neo4j.Driver, number int) {
	// The driver does not notice that an idle connection has broken, and repeats a transaction that has not committed.
	seen := time.Date(2024, 3, 31, 3, 30, 0, 5, time.UTC)
	created := query(driver, `MERGE (a:Person {name: 'Ada'})
		CREATE p = (a)-[:KNOWS]->(:Person {name: $name, seen: $seen}) RETURN p`,
		map[string]any{"name": fmt.Sprint("friend ", number), "seen": seen})
	path := created.Records[0].Values[0].(neo4j.Path)
	Expect(true, seen.Equal(Must(neo4j.GetProperty[time.Time](path.Nodes[1], "seen"))))
	Expect(path.Nodes[0].ElementId, path.Relationships[0].StartElementId)
	Expect(1, created.Summary.Counters().RelationshipsCreated())

	session := driver.NewSession(ctx, neo4j.SessionConfig{})
	Expect[any](int64(number), Must(session.ExecuteWrite(ctx, func(tx neo4j.ManagedTransaction) (any, error) {
		result, err := tx.Run(ctx, "MERGE (c:Counter) SET c.visits = coalesce(c.visits, 0) + 1 RETURN c.visits", nil)
		if err != nil {
			return nil, err
		}
		return Must(result.Single(ctx)).Values[0], nil
	})))
	tx := Must(session.BeginTransaction(ctx))
	Must(Must(tx.Run(ctx, "MATCH (n) DETACH DELETE n", nil)).Consume(ctx))
	Check(tx.Rollback(ctx))

	_, err := neo4j.ExecuteQuery(ctx, driver, "CREATE (:Person {name: 'Ada'})", nil, neo4j.EagerResultTransformer)
	var duplicate *neo4j.Neo4jError
	Expect(true, errors.As(err, &duplicate))
	Expect("Neo.ClientError.Schema.ConstraintValidationFailed", duplicate.Code)

	friends := query(driver, "MATCH (:Person {name: 'Ada'})-[:KNOWS]->(f) WITH f ORDER BY f.name RETURN collect(f.name)", nil)
	Expect[any]([]any{"friend 1", "friend 2"}[:number], friends.Records[0].Values[0])
	Expect(2500, len(Must(Must(session.Run(ctx, "UNWIND range(1, 2500) AS n RETURN n", nil)).Collect(ctx))))
	Check(session.Close(ctx))
}
