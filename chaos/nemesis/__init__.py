"""Faults on real processes: their schedule, their injection, and healing the cluster afterwards."""
