"""The workload for the Cassandra protocol."""
