"""The list-append workload for the Redis protocol."""
