"""The list-append workload for the Cassandra protocol."""
