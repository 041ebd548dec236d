"""A paired benchmark of what users wait for: `python -m tenfold.bench.paired --help`. See docs/performance.md."""
