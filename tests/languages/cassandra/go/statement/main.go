// Runs one statement, marked as `plain` or `idempotent`, and prints `ok` or `failed`. See test_retries.py.
package main

import (
	"fmt"
	"os"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
	. "quickstart"
)

func main() {
	cluster := gocql.NewCluster(Env("CASSANDRA_CONTACT_POINTS") + ":" + Env("CASSANDRA_PORT"))
	session := Must(cluster.CreateSession())
	// The session returns after its first connection, and a retry could only go to a host that has one.
	for _, host := range session.GetHosts() {
		for session.Query("SELECT release_version FROM system.local").SetHostID(host.HostID()).Exec() != nil {
			time.Sleep(10 * time.Millisecond)
		}
	}
	if err := session.Query(os.Args[1]).Idempotent(os.Args[2] == "idempotent").Exec(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		fmt.Println("failed")
	} else {
		fmt.Println("ok")
	}
}
