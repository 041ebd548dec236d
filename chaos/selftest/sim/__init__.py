"""Deterministic simulation testing: a whole cluster in one process and in virtual time, with faults drawn from a seed.

`run.py` is the place to start. docs/internals/simulator.md explains the design.
"""
