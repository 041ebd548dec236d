"""Derive plans from the traces of clean runs, and put them in order. `planner.py` is the place to start."""
