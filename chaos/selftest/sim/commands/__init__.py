"""The parts of `tenfold sim` that `cli.py` delegates to: the bug search and the report of a run."""
