"""Polls the nodes of a cluster, and turns their counters and events into samples. See docs/internals/client.md."""
