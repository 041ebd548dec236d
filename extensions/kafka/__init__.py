"""The Kafka protocol, on streams."""
