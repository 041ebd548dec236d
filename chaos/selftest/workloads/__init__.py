"""What the workloads in `services` share: `registry` finds them, and `generic` has their common parts.

A register is a key that clients put, get and compare-and-set.
"""
