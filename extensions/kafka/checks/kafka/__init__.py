"""Workloads that use Kafka's protocol: `workload` and `member` on real processes, and `simulation` in the simulator."""
