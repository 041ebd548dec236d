"""The list-append workload for the MongoDB protocol."""
