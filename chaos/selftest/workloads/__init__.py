"""Workloads, one folder per service. `registry` finds them, and `generic` has the parts that they share.

A register is a key that clients put, get and compare-and-set.
"""
