"""SNS topics, which publish to queues."""
