"""The clock on which reports show their times.

Histories and checkers count from the start of the run. A user's timeline starts later, when the clients are ready, and
its report counts from that moment, so that a fault `at: 3s` appears at 3 s. Only what is shown is shifted.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_zero_s = ContextVar("zero_s", default=0.0)


@contextmanager
def counting_from(zero_s: float) -> Iterator[None]:
    """Show this time of the run as zero, in the texts and pages that the block creates."""
    token = _zero_s.set(zero_s)
    try:
        yield
    finally:
        _zero_s.reset(token)


def shown_s(time_ns: float) -> float:
    """Return the seconds to show for a time of the run. They are negative before a timeline starts."""
    return time_ns / 1e9 - _zero_s.get()


def format_shown(seconds: float, decimals: int = 1) -> str:
    """Format a time on the report's clock. One that precedes the timeline says so, instead of being negative."""
    return f"{abs(seconds):.{decimals}f} s" + (" before the timeline" if round(seconds, decimals) < 0 else "")


def format_instant(time_ns: float, decimals: int = 1) -> str:
    """Format a time of the run on the report's clock."""
    return format_shown(shown_s(time_ns), decimals)
