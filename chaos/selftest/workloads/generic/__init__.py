"""The base classes of all workloads, and the three reusable workload types: register, delivery and bank."""
