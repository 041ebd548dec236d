"""The list-append workload for Postgres."""
