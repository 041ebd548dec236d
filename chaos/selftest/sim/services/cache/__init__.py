"""The cache in the simulator."""
