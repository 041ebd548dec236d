"""The node's fault table, and the code that applies infrastructure faults. See docs/internals/faults.md."""
