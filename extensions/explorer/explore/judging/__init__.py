"""Decide what a run means, with the rules of `comparison/` and `excuses/`. `judge.py` is the place to start."""
