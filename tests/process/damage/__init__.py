"""The damage sweep: every kind of file, with every damage, on real processes."""
