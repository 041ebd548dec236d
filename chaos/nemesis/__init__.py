"""The faults of nodes and their schedules, for real and simulated clusters. Start reading at `fault.py`."""
