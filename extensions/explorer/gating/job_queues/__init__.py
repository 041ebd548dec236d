"""What the explorer knows about job queues on Redis, with one module for each library.

Start with `interface.py`, which says why that knowledge is needed, and how to add a library.
"""
