"""Apply what the runner has asked of a Python process through its environment variables."""

import os

from .run_variables import IMPORT_LOG_VARIABLE, LOAD_LOG_VARIABLE, SHORT_BACKOFF_VARIABLE


def apply_shortcuts(is_forked: bool = False) -> None:
    """Call this before the program starts. Only what is needed is imported, since it could hide a program's module."""
    if path := os.environ.get(LOAD_LOG_VARIABLE):
        from .load_log import LoadLog

        load_log = LoadLog(path)
        load_log.install()
        if not is_forked:  # What a preload server has imported, an ordinary run has logged before.
            load_log.log_imported_modules()
    if os.environ.get(SHORT_BACKOFF_VARIABLE):
        from .backoff import shorten_backoff

        shorten_backoff(True)
    if path := os.environ.pop(IMPORT_LOG_VARIABLE, ""):  # The imports of a subprocess are not those of the command.
        from .preload.import_log import ImportLog

        ImportLog(path).install()
