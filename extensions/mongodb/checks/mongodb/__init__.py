"""The workload of the MongoDB protocol."""
