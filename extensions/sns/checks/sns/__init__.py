"""The `sns` workload: the delivery workload, with producers that publish to topics of real nodes."""
