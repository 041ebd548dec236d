"""The key-value workload: linearizable registers, plus watches, TTLs, counters and batches in the simulator."""
