"""Adapters that run the chaos workloads, and the services they need, inside the simulator."""
