"""The Cassandra protocol and CQL, on items."""
