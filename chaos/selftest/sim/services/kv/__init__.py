"""The simulated workload of keys."""
