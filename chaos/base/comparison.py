"""Decides whether a figure differs between two sets of runs. `chaos run` and `bench diff` both use this.

A figure's *range* reaches from its lowest run to its highest. From six runs on, it is the confidence interval of their
median, so that more runs narrow it. That two ranges do not overlap says little: with three runs on each side, noise
alone does that one time in ten, and a report has many figures. So two ranges are *apart* only if the gap between them
is wider than each of these:

* the figure's resolution, such as one tick for a time that is counted in ticks;
* 10%, by which a host's speed drifts however steady the runs are;
* the *typical range*, which is how far the runs of one side lie from each other.

The last two are ratios, because noise grows with the figure. The resolution is added to both ends of a ratio, so that
a range that begins at zero has one.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, StrEnum
from itertools import accumulate
from math import comb, sqrt
from statistics import median
from typing import NamedTuple

CONFIDENCE = 0.95
INTERVAL_VALUES_MIN = 6
"""With fewer values, even their whole range falls short of `CONFIDENCE`."""
GAP_RATIO_MIN = 1.1
WIDENING_OF_TWO_RUNS = 3
"""Two runs often lie close together by chance, so their range counts this many times."""
NOTABLE_RATIO = 2
"""A figure without a range is pointed out if it has changed by this factor."""


class Change(StrEnum):
    """How a figure compares with its baseline."""

    HIGHER = "higher"
    LOWER = "lower"
    WITHIN_NOISE = "within noise"
    EQUAL = "equal"
    NOISE_UNKNOWN = "noise unknown"
    UNEQUAL_FAULTS = "unequal faults"
    """A count of an experiment differs, but not for each fault."""
    DISTORTED = "distorted"
    """An overloaded host has decided the figure."""


class Preference(Enum):
    """Which values of a figure are the better ones."""

    LOWER = -1
    NEITHER = 0
    HIGHER = 1


class Rating(StrEnum):
    BETTER = "better"
    WORSE = "worse"


class Estimate(NamedTuple):
    """A figure, and its range unless it was measured only once."""

    value: float
    spread: tuple[float, float] | None = None
    runs: int | None = None

    @classmethod
    def of(cls, values: Sequence[float]) -> Estimate:
        return cls(median(values), (min(values), max(values)) if len(values) > 1 else None, len(values))

    @classmethod
    def of_median(cls, values: Sequence[float]) -> Estimate:
        """Like `of`, but with the confidence interval of the median (the sign test's) if there are enough values."""
        ordered, count = sorted(values), len(values)
        if count < INTERVAL_VALUES_MIN:
            return cls.of(values)
        # The probabilities that at most 0, 1, 2, ... of the values lie below the true median.
        tails = accumulate(comb(count, below) / 2**count for below in range(count))
        rank = sum(tail <= (1 - CONFIDENCE) / 2 for tail in tails)
        return cls(median(values), (ordered[rank - 1], ordered[-rank]), count)


@dataclass(frozen=True, slots=True)
class Scale:
    """How to read a figure. Without `typical_ratio`, the typical range is the geometric mean of the two ranges."""

    preference: Preference
    resolution: float = 0.0
    typical_ratio: float | None = None


class Comparison(NamedTuple):
    change: Change
    tendency: Rating | None
    """What the two values suggest, whether or not that is noise."""
    factor: float
    """The larger value divided by the smaller."""

    @property
    def is_apart(self) -> bool:
        return self.change in (Change.HIGHER, Change.LOWER)

    @property
    def is_notable(self) -> bool:
        """Whether the change is large, although nothing is known about its noise."""
        return self.change is Change.NOISE_UNKNOWN and self.factor >= NOTABLE_RATIO

    @property
    def rating(self) -> Rating | None:
        return self.tendency if self.is_apart else None

    @property
    def text(self) -> str:
        if self.is_notable and self.tendency:
            return f"looks {self.tendency}, noise unknown"
        return self.rating or self.change


def compare(baseline: Estimate, other: Estimate, scale: Scale) -> Comparison:
    """Return how `other` compares with `baseline`."""
    gain = (other.value - baseline.value) * scale.preference.value
    tendency = None if not gain else Rating.BETTER if gain > 0 else Rating.WORSE
    smaller, larger = sorted((abs(baseline.value), abs(other.value)))
    return Comparison(_find_change(baseline, other, scale), tendency, _ratio(smaller, larger, scale))


def _find_change(baseline: Estimate, other: Estimate, scale: Scale) -> Change:
    if baseline.value == other.value:
        return Change.EQUAL
    if baseline.spread is None or other.spread is None:
        return Change.NOISE_UNKNOWN
    mean_ratio = sqrt(_ratio(*baseline.spread, scale) * _ratio(*other.spread, scale))
    typical_ratio = scale.typical_ratio or mean_ratio ** (
        WIDENING_OF_TWO_RUNS if 2 in (baseline.runs, other.runs) else 1
    )
    (_, lower_end), (upper_start, _) = sorted((baseline.spread, other.spread))
    is_resolved = upper_start - lower_end > scale.resolution
    if not is_resolved or _ratio(lower_end, upper_start, scale) <= max(GAP_RATIO_MIN, typical_ratio):
        return Change.WITHIN_NOISE
    return Change.HIGHER if other.spread > baseline.spread else Change.LOWER


def _ratio(low: float, high: float, scale: Scale) -> float:
    """The ratio is infinite if it starts at or below zero, where a figure has no scale."""
    if low == high:
        return 1.0
    low, high = low + scale.resolution, high + scale.resolution
    return high / low if low > 0 else float("inf")
