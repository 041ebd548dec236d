"""Durations as people write them: `80ms`, `30 s`, `5m`, or a number of seconds."""

import math
import re
from datetime import timedelta

from tenfold.cluster.errors import invalid

Duration = float | str | timedelta

SECONDS_PER_UNIT = {"w": 604_800.0, "d": 86_400.0, "h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}
SECONDS_PER_PRINTED_UNIT = {"days": 86_400.0, "min": 60.0, "µs": 1e-6}
"""Further units, so that a duration can be typed as reports and the dashboard print it."""
UNIT_NAMES = {"d": "days", "ms": "milliseconds"}
UNIT_PAIRS = (("days", 86_400, "h", 3600), ("h", 3600, "min", 60), ("min", 60, "s", 1))
"""The two units in which a long duration is shown, each with its seconds."""
DURATION_PATTERN = re.compile(r"([+-]?(?:\d+\.?\d*|\.\d+))(?: ?(µs|ms|s|min|m|h|days|d|w))?")
NOT_A_DURATION = "is not a duration; use seconds, or a number with the unit ms, s, m, h, d or w"


def to_seconds(field: str, duration: Duration) -> float:
    """Return a duration in seconds. It may be negative. Raises InvalidArgument, naming `field`."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, int | float) and not isinstance(duration, bool) and math.isfinite(duration):
        return float(duration)
    match = DURATION_PATTERN.fullmatch(duration.strip()) if isinstance(duration, str) else None
    if match is None:
        raise invalid(field, f"{duration!r} {NOT_A_DURATION}")
    number, unit = match.groups()
    return float(number) * (SECONDS_PER_UNIT | SECONDS_PER_PRINTED_UNIT)[unit or "s"]


def require_unit(field: str, duration: Duration, usual_unit: str = "ms") -> None:
    """Raise InvalidArgument for text that is a number without a unit, other than zero.

    This is for durations that people usually count in `usual_unit`, so that `80` is not taken for seconds. A Python
    number always means seconds.
    """
    match = DURATION_PATTERN.fullmatch(duration.strip()) if isinstance(duration, str) else None
    if match is not None and match[2] is None and float(number := match[1]):
        readings = f"{number}{usual_unit} for {UNIT_NAMES[usual_unit]} or {number}s for seconds"
        raise invalid(field, f"{number!r} lacks a unit; write {readings}")


def format_seconds(seconds: float) -> str:
    """Format a duration in the largest unit up to days that divides it, or else in fractions of milliseconds.

    `to_seconds` accepts the result.
    """
    for unit, unit_s in SECONDS_PER_UNIT.items():
        count = round(seconds / unit_s, 9)
        if count and count.is_integer() and unit != "w":
            return f"{count:.0f}{unit}"
    return f"{seconds * 1000:.3f}ms" if seconds else "0s"


def format_duration(seconds: float) -> str:
    """Format a measured duration for people, such as `80 ms`, `4.5 s`, `2 min 10 s` or `3 days`."""
    if seconds < 0.9995:  # Anything longer would round to 1000 ms.
        return f"{seconds * 1000:.0f} ms"
    for unit, unit_s, small_unit, small_s in UNIT_PAIRS:
        if seconds >= 2 * unit_s:
            count, rest = divmod(round(seconds / small_s), unit_s // small_s)
            return f"{count} {unit} {rest} {small_unit}" if rest else f"{count} {unit}"
    return f"{seconds:.1f} s"
