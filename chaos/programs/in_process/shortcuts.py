"""Apply what the runner has asked of a Python process through its environment variables."""

import os

SHORT_BACKOFF_VARIABLE = "TENFOLD_SHORT_BACKOFF"
IMPORT_LOG_VARIABLE = "TENFOLD_IMPORT_LOG"
REPLICA_VARIABLE = "TENFOLD_REPLICA"
"""Differs among the processes that one preload server forks."""


def apply_shortcuts() -> None:
    """Call this before the program starts. Only what is needed is imported, since it could hide a program's module."""
    if os.environ.get(SHORT_BACKOFF_VARIABLE):
        from .backoff import shorten_backoff

        shorten_backoff(True)
    if path := os.environ.pop(IMPORT_LOG_VARIABLE, ""):  # The imports of a subprocess are not those of the command.
        from .preload.import_log import ImportLog

        ImportLog(path).install()
