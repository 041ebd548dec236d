"""Power cuts of a real cluster on a real file system. `machine.py` describes the method."""
