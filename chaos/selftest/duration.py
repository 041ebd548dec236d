"""The duration of an experiment or a simulation, as the command line gives it."""

from __future__ import annotations

from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.durations import to_seconds

DURATION_S_MIN = 1.0
DURATION_S_MAX = 86_400.0


def parse_duration(duration: str, field: str = "duration") -> float:
    """Convert a duration such as `90s` to seconds. Raises InvalidArgument for the option `field`."""
    seconds = to_seconds(field, duration)
    if not DURATION_S_MIN <= seconds <= DURATION_S_MAX:
        raise invalid(field, f"{duration} is not between {DURATION_S_MIN:g}s and {DURATION_S_MAX:g}s")
    return seconds
