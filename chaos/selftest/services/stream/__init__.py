"""Chaos workloads and planted bugs for streams. `workload` uses the native API, and `kafka` uses Kafka's protocol."""
