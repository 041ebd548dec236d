"""The simulated workload and the planted bugs of search."""
