"""The tables of operations. Each module lists its own in `TABLES`."""
