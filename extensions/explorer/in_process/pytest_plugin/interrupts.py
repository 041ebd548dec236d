"""Keep Ctrl-C from printing a traceback while pytest is still starting.

pytest handles Ctrl-C only once its session has begun. Before that come its own imports, the start of the cluster, the
setup and the project's `conftest.py`, which together take seconds. So whoever starts pytest for an exploration blocks
SIGINT, and a blocked signal stays pending in the new program. The plugin lets it through as soon as it has installed an
exception hook that prints one word.
"""

from __future__ import annotations

import signal
import sys
from types import TracebackType


def hold_interrupts() -> None:
    """Delay SIGINT in this thread, and in the programs that it starts, until `release_interrupts`."""
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])


def release_interrupts() -> None:
    """Let SIGINT through again. One that has arrived in the meantime takes effect now."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])


def hide_traceback_of_interrupt() -> None:
    """Print "interrupted" for a KeyboardInterrupt that nothing catches. The exit code stays Python's."""
    previous_hook = sys.excepthook

    def report(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
        if issubclass(kind, KeyboardInterrupt):
            print("interrupted", file=sys.stderr)
        else:
            previous_hook(kind, error, traceback)

    sys.excepthook = report
