"""The search that tries every fault at every request. See extensions/explorer/README.md.

`search.py` is the top, and `exploration.py` its state. `executor.py` takes a plan through one folder for each stage:

    planning/ --> running/ --> judging/ --> explaining/ --> reporting/

The stages apply the rules in `comparison/`, `excuses/` and `causes/`, which rest on `evidence/` and `vocabulary.py`.
`races/` has all stages for races between HTTP requests. The contract `explorer` in pyproject.toml has the layers.

The search runs a program through the `Runner` of `runs.py`. `command/` has that of `tenfold chaos explore`, and
../pytest_explore that of `tenfold pytest`. Nothing else here depends on either.
"""
