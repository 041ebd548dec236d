"""The benchmarks of this extension."""
