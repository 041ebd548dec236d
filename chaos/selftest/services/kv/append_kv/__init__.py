"""The list-append workload for transactions of keys."""
