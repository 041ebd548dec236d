"""The definitions of the faults. `catalog.py` finds every subclass of `Fault` in these modules."""
