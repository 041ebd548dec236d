"""The simulated workload and the planted bugs of the Kafka protocol."""
