"""The sources that an index can be attached to: a key prefix, a topic or a table. `base` defines the interface."""
