"""The SQS protocol, on queues."""
