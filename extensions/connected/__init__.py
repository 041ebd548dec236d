"""The workload that checks the connections between services."""
