"""Buckets and quantiles."""

import pytest

from tenfold.cluster.telemetry.histogram import BOUNDS_S, Histogram


def histogram_of(*durations_s):
    histogram = Histogram()
    for seconds in durations_s:
        histogram.observe(seconds)
    return histogram


def test_a_bound_belongs_to_its_own_bucket():
    counts = histogram_of(0.0, BOUNDS_S[0], BOUNDS_S[0] * 1.01, 1e9).counts
    assert (counts[0], counts[1], counts[-1]) == (2, 1, 1)


def test_quantiles_are_interpolated_within_a_bucket():
    histogram = histogram_of(*[0.007] * 98, 0.7, 0.7)
    assert histogram.quantile_s(0.49) == pytest.approx(0.0075)
    assert histogram.quantile_s(0.99) == pytest.approx(0.75)
    assert histogram_of().quantile_s(0.5) == 0
    assert histogram_of(1e9).quantile_s(0.5) == BOUNDS_S[-1]
