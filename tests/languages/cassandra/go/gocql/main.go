// Apache's gocql with its default configuration: schema, prepared statements, a batch, paging and a condition.
package main

import (
	"errors"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
	. "quickstart"
)

func main() {
	cluster := gocql.NewCluster(Env("CASSANDRA_CONTACT_POINTS") + ":" + Env("CASSANDRA_PORT"))
	cluster.Authenticator = gocql.PasswordAuthenticator{Username: Env("CASSANDRA_USERNAME"), Password: Env("CASSANDRA_PASSWORD")}
	session := Must(cluster.CreateSession())
	quickStart(session)
	session.Close()
	Done()
}

// The driver sees one host, and fails every statement until it has connected to that again.
func awaitConnection(session *gocql.Session) {
	for session.Query("SELECT release_version FROM system.local").Exec() != nil {
		time.Sleep(100 * time.Millisecond)
	}
}

// The driver refreshes its copy of the schema in the background, after the server's event.
func awaitTable(session *gocql.Session, keyspace, table string) *gocql.TableMetadata {
	for {
		if metadata, err := session.KeyspaceMetadata(keyspace); err == nil && metadata.Tables[table] != nil {
			return metadata.Tables[table]
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func quickStart(session *gocql.Session) {
	Check(session.Query("CREATE KEYSPACE chat WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}").Exec())
	Check(session.Query(`CREATE TABLE chat.messages (room int, number int, id timeuuid, tags set<text>,
		PRIMARY KEY (room, number)) WITH CLUSTERING ORDER BY (number DESC)`).Exec())
	Check(session.Query("CREATE TABLE chat.visits (site text PRIMARY KEY, total counter)").Exec())
	Expect("room", awaitTable(session, "chat", "messages").PartitionKey[0].Name)
	round(session, 1)
	AwaitKill()
	awaitConnection(session)
	round(session, 2)
}

func round(session *gocql.Session, room int) {
	id := gocql.TimeUUID()
	batch := session.Batch(gocql.LoggedBatch)
	for number := range 25 {
		batch.Query("INSERT INTO chat.messages (room, number, id, tags) VALUES (?, ?, ?, ?)", room, number, id, []string{"new"})
	}
	Check(batch.Exec())
	Check(session.Query("UPDATE chat.visits SET total = total + ? WHERE site = ?", 1, "home").Exec())

	rows := Must(session.Query("SELECT number, id, tags FROM chat.messages WHERE room = ?", room).PageSize(10).Iter().SliceMap())
	Expect(25, len(rows))
	Expect(map[string]any{"number": 24, "id": id, "tags": []string{"new"}}, rows[0])
	var count int
	Check(session.Query("SELECT count(*) FROM chat.messages").Scan(&count))
	Expect(25*room, count)
	Check(session.Query("SELECT total FROM chat.visits").Scan(&count))
	Expect(room, count)
	claim := session.Query("INSERT INTO chat.messages (room, number) VALUES (?, 0) IF NOT EXISTS", room)
	Expect(false, Must(claim.MapScanCAS(map[string]any{})))
	var invalid gocql.RequestError
	Expect(true, errors.As(session.Query("SELECT * FROM chat.absent").Exec(), &invalid))
	Expect(gocql.ErrCodeInvalid, invalid.Code())
}
