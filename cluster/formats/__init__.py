"""Encodings and text formats that several packages share, such as Kafka record batches and DynamoDB values."""
