"""The kinds of bug that a trace can show. `definition.py` says how one is defined, and `catalog.py` lists them all."""
