"""The list-append workload for graphs."""
