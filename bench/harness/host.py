"""Notice that other programs keep the host busy, which distorts every figure of a benchmark.

The host is checked before and after a run. The benchmark's own processes do not run then, so all CPU time is that of
other programs. The load average would not tell that: it also counts the run itself, and the one before it.
"""

import time
from collections.abc import Callable

from tenfold.client.cli.output import note

BUSY_SHARE = 0.25
"""A host is busy if other programs take this share of the CPU time that the benchmark may use."""
BUSY_REASON = "the host was busy"
WINDOW_S = 0.1
WINDOWS_MAX = 5
"""A shorter burst, such as the exit of the benchmark's own nodes, does not count."""


def _start_meter() -> Callable[[], float]:
    """Return a function that returns the share of the CPU time that was used since its last call."""
    # `tenfold sim` imports this module for its benchmark, and must not load that package.
    from tenfold.chaos.base.cpu_meter import CpuMeter

    return CpuMeter().take_share


def measure_other_programs() -> float:
    """Return the share of the CPU time that is in use while this process sleeps, in the quietest of a few windows."""
    take_share = _start_meter()
    lowest_share = 1.0
    for _ in range(WINDOWS_MAX):
        time.sleep(WINDOW_S)
        lowest_share = min(lowest_share, take_share())
        if lowest_share < BUSY_SHARE:
            break
    return lowest_share


def describe_busy_host(share: float) -> str:
    """Return a warning if other programs took this share of the CPU time, or "" if that is harmless."""
    if share < BUSY_SHARE:
        return ""
    return f"Warning: the host was busy: other programs took {share:.0%} of its CPU time, which distorts all figures."


def check_host() -> float:
    """Return `measure_other_programs` before a long run, and warn at once so that the user can end the run."""
    share = measure_other_programs()
    if share >= BUSY_SHARE:
        note(f"bench: warning: the host is busy: other programs take {share:.0%} of its CPU time")
    return share
