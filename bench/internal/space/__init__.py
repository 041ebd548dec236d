"""Benchmarks of a cluster that lasts: `tenfold bench growth` and `tenfold bench soak`."""
