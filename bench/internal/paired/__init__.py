"""`tenfold bench paired`: what users wait for, in checkouts that take turns. See docs/reference/benchmarks.md."""
