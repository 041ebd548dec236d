"""Show what the exploration is doing, while pytest itself prints nothing.

pytest captures the output of a test, and the reports of explored tests are held back, so a session could be silent for
minutes. The status goes to the standard error that pytest was started with, which the workers of xdist share.

On a terminal it is one line below the cursor, which is erased before pytest prints again. Anywhere else it is a line of
the log at the start of each *stage*, such as the first run, and then at intervals.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from os import write
from time import CLOCK_MONOTONIC, clock_gettime
from typing import Any

import pytest

LOG_INTERVAL_S = 10.0
STANDARD_OUTPUT, STANDARD_ERROR = 1, 2
BELOW_CURSOR = "\x1bD\x1b7\r{}\x1b[K\x1b8\x1bM"
"""Move down, scrolling if necessary; save the position; replace that line; return; and move up again."""
NOT_PLAIN = re.compile(r"[^ -~]")
"""The name of a test must neither drive the terminal nor be wider than its length."""


class StatusLine:
    """`lock` keeps the thread that shows the explorer's messages from writing while the status is being erased."""

    def __init__(self, config: pytest.Config, lock: Any) -> None:
        self._config = config
        self._lock = lock
        self._is_open = False
        self._is_drawn = False
        self._stage = ""
        self._logged_s = 0.0
        capture = config.pluginmanager.get_plugin("capturemanager")
        with _uncaptured(capture):
            self._descriptor = os.dup(STANDARD_ERROR)
            self._shares_output = os.path.sameopenfile(STANDARD_OUTPUT, STANDARD_ERROR)
        self._worker = os.environ.get("PYTEST_XDIST_WORKER", "")
        tests_print = capture is None or not capture.is_globally_capturing()
        has_cursor = os.isatty(self._descriptor) and os.environ.get("TERM", "dumb") != "dumb"
        self._is_redrawn = has_cursor and not tests_print and not self._worker

    @contextmanager
    def opened(self) -> Iterator[None]:
        """Let `show` write during the block, in which pytest must not."""
        self._is_open = True
        try:
            yield
        finally:
            with self._lock:
                self._is_open = False
                if self._is_drawn:
                    self._is_drawn = False
                    self._write(BELOW_CURSOR.format(""))

    def show(self, stage: str, detail: str = "") -> None:
        """Show "Tenfold: STAGE: DETAIL". Any thread may call this."""
        parts = filter(None, (f"Tenfold {self._worker}".strip(), stage, detail))
        text = NOT_PLAIN.sub("?", ": ".join(parts))
        with self._lock:
            if not self._is_open or self._may_debug():
                return
            if self._is_redrawn and not self._has_live_logs():
                self._is_drawn = True
                self._write(BELOW_CURSOR.format(text[: self._columns() - 1]))
            elif stage != self._stage or clock_gettime(CLOCK_MONOTONIC) >= self._logged_s + LOG_INTERVAL_S:
                self._stage, self._logged_s = stage, clock_gettime(CLOCK_MONOTONIC)
                self._write(f"{self._end_of_dots()}{text}\n")

    def announce(self, text: str) -> None:
        """Print a line that stays, at once, although pytest captures the output. Any thread may call this."""
        with self._lock:
            erased = BELOW_CURSOR.format("") if self._is_drawn else ""
            self._write(f"{erased}{self._end_of_dots()}Tenfold: {text}\n")

    def _may_debug(self) -> bool:
        options = vars(self._config.option)
        return bool(options.get("usepdb") or options.get("trace"))

    def _has_live_logs(self) -> bool:
        logging = self._config.pluginmanager.get_plugin("logging-plugin")
        return bool(logging and logging._log_cli_enabled())

    def _columns(self) -> int:
        with suppress(OSError):
            return os.get_terminal_size(self._descriptor).columns or 80  # A new pseudo-terminal has no size.
        return 80

    def _end_of_dots(self) -> str:
        """Return a line break if pytest has begun a line in the same file."""
        terminal = self._config.pluginmanager.get_plugin("terminalreporter")
        if terminal is None or not self._shares_output or not terminal._tw.width_of_current_line:
            return ""
        terminal._tw._current_line = ""
        return "\n"

    def _write(self, text: str) -> None:
        with suppress(OSError):  # Whoever read it has gone.
            write(self._descriptor, text.encode())

    def close(self) -> None:
        os.close(self._descriptor)


@contextmanager
def _uncaptured(capture: Any) -> Iterator[None]:
    if capture is None:
        yield
        return
    with capture.global_and_fixture_disabled():
        yield
