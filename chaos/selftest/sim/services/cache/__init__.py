"""The planted bugs of the cache, which runs only on real processes."""
