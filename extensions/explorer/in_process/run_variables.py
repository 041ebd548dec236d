"""The environment variables through which the runner talks to a Python process of the program."""

SHORT_BACKOFF_VARIABLE = "TENFOLD_SHORT_BACKOFF"
IMPORT_LOG_VARIABLE = "TENFOLD_IMPORT_LOG"
LOAD_LOG_VARIABLE = "TENFOLD_LOAD_LOG"
REPLICA_VARIABLE = "TENFOLD_REPLICA"
"""Differs among the processes that one preload server forks."""
