"""Make the runs of a search within the budget, on any `Runner`. `clean_runs.py` is the place to start."""
