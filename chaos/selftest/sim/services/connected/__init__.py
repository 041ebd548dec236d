"""The `connected` workload in the simulator."""
