"""The spread of a figure over its rounds, and the ratio between two series of paired rounds with its interval.

The interval is that of the sign test. It assumes no distribution, so a few disturbed rounds hardly widen it.
"""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from tenfold.chaos.base.comparison import INTERVAL_VALUES_MIN, Estimate

PAIRS_MIN = INTERVAL_VALUES_MIN
NARROW_WIDTH_SHARE = 0.1
DIFFERENCE_SHARE_MIN = 0.05
"""Two figures that are closer than this share count as equal, however steady they are."""


class Figure(NamedTuple):
    """The median of the rounds' results, and the lowest and the highest of them."""

    median: float
    low: float
    high: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Figure:
        return cls(median(values), min(values), max(values))

    def to_document(self) -> dict[str, float]:
        return {name: round(value, 3) for name, value in self._asdict().items()}

    def differs_from(self, other: Figure) -> bool:
        """Return whether the two ranges of rounds do not overlap and the medians differ by more than a few percent."""
        are_apart = self.low > other.high or other.low > self.high
        return are_apart and abs(self.median - other.median) > DIFFERENCE_SHARE_MIN * other.median


class Ratio(NamedTuple):
    """The median of the pairs' ratios, and the ends of its confidence interval."""

    median: float
    low: float
    high: float
    pairs: int

    @property
    def is_narrow(self) -> bool:
        return self.high - self.low <= NARROW_WIDTH_SHARE * self.median

    @property
    def is_significant(self) -> bool:
        return not self.low <= 1 <= self.high


def paired_ratio(values: Sequence[float], baselines: Sequence[float]) -> Ratio:
    """Compare each value with the baseline of its round. Raises ValueError for fewer than PAIRS_MIN pairs."""
    ratios = [value / baseline for value, baseline in zip(values, baselines, strict=True)]
    low, high = median_interval(ratios)
    return Ratio(median(ratios), low, high, len(ratios))


def median_interval(values: Sequence[float]) -> tuple[float, float]:
    """Return the confidence interval of the median. Raises ValueError for fewer than PAIRS_MIN values."""
    interval = Estimate.of_median(values).spread if len(values) >= PAIRS_MIN else None
    if interval is None:
        raise ValueError(f"a confidence interval needs {PAIRS_MIN} pairs, not {len(values)}")
    return interval
