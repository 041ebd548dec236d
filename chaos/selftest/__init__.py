"""Test Tenfold itself: experiments with built-in workloads on real processes, and the deterministic simulator."""
