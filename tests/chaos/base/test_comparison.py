"""When two ranges are apart."""

import random

import pytest

from tenfold.chaos.base.comparison import Estimate, Preference, Scale, compare
from tenfold.chaos.variants.figures import FIGURES

SCALES = {figure.name: figure.scale for figure in FIGURES}


@pytest.mark.parametrize(
    ("name", "baseline", "other", "text"),
    [
        ("max_unavailable_ms", [8400, 8700, 10400], [100, 400, 700], "better"),
        ("max_unavailable_ms", [500, 700, 900], [1900, 2000, 2200], "worse"),
        ("max_unavailable_ms", [1100, 1300, 1500], [1700, 1900, 2200], "within noise"),  # narrower than the ranges
        ("max_unavailable_ms", [2000, 2001, 2002], [2150, 2151, 2152], "within noise"),  # below 10%
        ("max_unavailable_ms", [20, 21, 22], [100, 101, 102], "within noise"),  # below the resolution
        ("max_unavailable_ms", [1000, 1100, 1200], [1600, 1700, 1800], "worse"),
        ("max_unavailable_ms", [1000, 1200], [1600, 1800], "within noise"),  # Two runs show less.
        ("failed", [0, 0, 0], [1, 2, 1], "within noise"),
        ("failed", [0, 0, 0], [100, 300, 900], "worse"),
        ("acknowledged_lost", [0, 0, 0], [1, 40, 900], "worse"),
        ("acknowledged_lost", [0, 0, 0], [0, 40, 900], "within noise"),
        ("max_unavailable_ms", [9000], [500], "looks better, noise unknown"),
        ("max_unavailable_ms", [900], [500, 510], "noise unknown"),
    ],
)
def test_a_gap_must_exceed_the_ranges_a_tenth_and_the_resolution(name, baseline, other, text):
    comparison = compare(Estimate.of(baseline), Estimate.of(other), SCALES[name])
    assert comparison.text == text and comparison.rating == (text if text in ("better", "worse") else None)


@pytest.mark.parametrize(("preference", "text"), [(Preference.HIGHER, "better"), (Preference.NEITHER, "higher")])
def test_the_preference_decides_what_is_better(preference, text):
    assert compare(Estimate.of([1, 1.1]), Estimate.of([5, 6]), Scale(preference)).text == text


@pytest.mark.parametrize("deviation", [0.05, 0.2, 0.8])
def test_noise_alone_is_rarely_apart_in_three_runs(deviation):
    rng = random.Random(1)
    draws = [Estimate.of([2000 * rng.lognormvariate(0, deviation) for _ in range(3)]) for _ in range(2000)]
    pairs = list(zip(draws[::2], draws[1::2], strict=True))
    disjoint = sum(a.spread[1] < b.spread[0] or b.spread[1] < a.spread[0] for a, b in pairs)
    assert disjoint > 70 and sum(compare(a, b, SCALES["max_unavailable_ms"]).is_apart for a, b in pairs) <= 25


STEADY_MS = [1000, 1010, 1020, 1030, 1040, 1050, 1060, 1070, 1080]


def test_one_disturbed_run_of_ten_does_not_hide_a_difference():
    baseline, other = [*STEADY_MS, 2500], [*(1000 + ms for ms in STEADY_MS), 2100]
    scale = SCALES["max_unavailable_ms"]
    assert compare(Estimate.of(baseline), Estimate.of(other), scale).text == "within noise"
    assert compare(Estimate.of_median(baseline), Estimate.of_median(other), scale).text == "worse"


@pytest.mark.parametrize(("runs", "disturbed"), [(10, 2), (8, 1), (6, 1)])
def test_more_disturbed_runs_than_the_interval_leaves_out_are_noise(runs, disturbed):
    baseline, other = [*STEADY_MS[: runs - disturbed], *[2500] * disturbed], [2000 + run for run in range(runs)]
    comparison = compare(Estimate.of_median(baseline), Estimate.of_median(other), SCALES["max_unavailable_ms"])
    assert comparison.text == "within noise"


@pytest.mark.parametrize("slow_share", [0, 0.5], ids=["one kind of run", "half of the runs split the vote"])
def test_noise_alone_is_rarely_apart_in_ten_runs(slow_share):
    rng = random.Random(1)

    def draw():
        runs_ms = [(2000 if rng.random() < slow_share else 1000) * rng.lognormvariate(0, 0.2) for _ in range(10)]
        return Estimate.of_median(runs_ms)

    assert sum(compare(draw(), draw(), SCALES["max_unavailable_ms"]).is_apart for _ in range(1000)) <= 5
