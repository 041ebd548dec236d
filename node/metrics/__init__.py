"""A node's counters, recent events and health checks. See docs/internals/client.md."""
