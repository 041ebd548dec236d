"""The Kinesis protocol, on streams."""
