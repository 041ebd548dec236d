"""The spread of a figure over its rounds, and the ratio between two series of paired rounds with its interval.

The interval is that of the sign test. It assumes no distribution, so a few disturbed rounds hardly widen it.
Whether a difference exceeds the noise is decided by the one rule of chaos/base/comparison.py.
"""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from tenfold.chaos.base.comparison import INTERVAL_VALUES_MIN, Estimate, Preference, Scale, compare

PAIRS_MIN = INTERVAL_VALUES_MIN
_SCALE = Scale(Preference.NEITHER)


class Figure(NamedTuple):
    """The median of the rounds' results, and the lowest and the highest of them."""

    median: float
    low: float
    high: float
    rounds: int | None = None

    @classmethod
    def of(cls, values: Sequence[float]) -> Figure:
        return cls(median(values), min(values), max(values), len(values))

    def to_document(self) -> dict[str, float]:
        return {"median": round(self.median, 3), "low": round(self.low, 3), "high": round(self.high, 3)}

    def differs_from(self, other: Figure) -> bool:
        """Return whether the two figures are further apart than their noise explains. One round shows no noise."""
        return compare(other._estimate(), self._estimate(), _SCALE).is_apart

    def _estimate(self) -> Estimate:
        return Estimate(self.median, None if self.rounds == 1 else (self.low, self.high), self.rounds)


class Ratio(NamedTuple):
    """The median of the pairs' ratios, and the ends of its confidence interval."""

    median: float
    low: float
    high: float
    pairs: int


def paired_ratio(values: Sequence[float], baselines: Sequence[float]) -> Ratio:
    """Compare each value with the baseline of its round. With fewer than PAIRS_MIN, the interval is the whole range."""
    ratios = [value / baseline for value, baseline in zip(values, baselines, strict=True)]
    low, high = Estimate.of_median(ratios).spread or (ratios[0], ratios[0])
    return Ratio(median(ratios), low, high, len(ratios))


def differ_in_pairs(values: Sequence[float], baselines: Sequence[float]) -> bool:
    """Return whether two figures differ beyond the noise, given that each round has measured both.

    With enough rounds, their ratios are compared with 1, which cancels the drift of the host's speed.
    """
    if len(values) < PAIRS_MIN:
        return Figure.of(values).differs_from(Figure.of(baselines))
    return Figure(*paired_ratio(values, baselines)).differs_from(Figure(1, 1, 1))
