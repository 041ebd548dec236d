"""Fault injection: the schedule drawn from a seed, the nemesis that executes it, and one function per fault.

A constant whose name ends in `_SHARE` is the probability of a variant.
"""
