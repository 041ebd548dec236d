"""The list-append workload for Tenfold's own transactions."""
