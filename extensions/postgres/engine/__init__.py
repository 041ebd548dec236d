"""A real Postgres server beside each node, with synchronous replication and automatic failover.

Postgres replicates its own write-ahead log (WAL). This package decides which server is the primary, and runs the
servers accordingly. Start with election.py and member.py. extensions/postgres/README.md explains the design.
"""
