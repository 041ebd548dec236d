"""Shows that a long simulation is still running. It only reads the run, so it does not change the trace."""

from __future__ import annotations

import time
from collections.abc import Callable

from tenfold.client.cli.output import note

FIRST_AFTER_S = 10.0
INTERVAL_S = 20.0


class Progress:
    """Prints the line that `describe` returns to stderr, at intervals of real time."""

    def __init__(self, describe: Callable[[], str]) -> None:
        self._describe = describe
        self._started = time.monotonic()
        self._due_after_s = FIRST_AFTER_S

    def print_if_due(self) -> None:
        elapsed_s = time.monotonic() - self._started
        if elapsed_s >= self._due_after_s:
            self._due_after_s = elapsed_s + INTERVAL_S
            note(f"{self._describe()}, after {elapsed_s:.0f} s")
