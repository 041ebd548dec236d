"""The planted bugs of queues."""
