"""The ratio between two series of paired measurements, with its confidence interval.

The interval is that of the sign test. It assumes no distribution, so a few disturbed rounds hardly widen it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from math import comb
from statistics import median
from typing import NamedTuple

CONFIDENCE = 0.95
PAIRS_MIN = 6
"""With fewer pairs, even the whole range of the ratios falls short of CONFIDENCE."""
NARROW_WIDTH_SHARE = 0.1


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
    ratios = sorted(value / baseline for value, baseline in zip(values, baselines, strict=True))
    count = len(ratios)
    if count < PAIRS_MIN:
        raise ValueError(f"a confidence interval needs {PAIRS_MIN} pairs, not {count}")
    # The probabilities that at most 0, 1, 2, ... of the ratios lie below the true median.
    tails = accumulate(comb(count, below) / 2**count for below in range(count))
    rank = sum(tail <= (1 - CONFIDENCE) / 2 for tail in tails)
    return Ratio(median(ratios), ratios[rank - 1], ratios[-rank], count)
