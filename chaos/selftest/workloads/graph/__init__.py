"""The workload for graphs."""
