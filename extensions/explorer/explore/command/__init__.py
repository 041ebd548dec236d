"""`tenfold chaos explore`: the search, applied to an experiment's commands. `session.py` is the place to start."""
