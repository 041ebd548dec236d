"""Give each plan its result within the budget, on any `Runner`. `executor.py` is the place to start."""
