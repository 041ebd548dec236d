"""Workloads, one folder per service. `registry` finds them, and `generic` has the parts that they share.

In a `bugs.py`, `plant` registers a function as a faulty replacement for the named attribute of the product. The
function's name is the bug's released name (`tenfold sim bugs --only NAME`), and its docstring says what goes wrong.

A register is a key that clients put, get and compare-and-set.
"""
