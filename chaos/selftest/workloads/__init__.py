"""Workloads, one folder per service. `registry` finds them, and `generic` has the parts that they share."""
