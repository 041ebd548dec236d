"""Checkers: functions that read a recorded history and decide whether the guarantees held.

An operation's `f` is its name. Its `type` is `ok` if it took effect, `fail` if it certainly did not, and `info` if its
outcome is unknown. A `final` operation ran after the cluster was healed, which means that all faults had been undone. A
witness is a violation together with the operations that show it.
"""
