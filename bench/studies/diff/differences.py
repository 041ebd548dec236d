"""Decide which differences between two runs of a benchmark, A and B, exceed the noise.

`chaos/base/comparison.py` has the rule. A report has hundreds of points, and some have a narrow range by chance. So the
typical range of a metric is the median over all its points, in the noisier run.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import median
from typing import NamedTuple

from tenfold.bench.harness.folders import Run
from tenfold.bench.harness.host import BUSY_SHARE
from tenfold.bench.harness.points import FAILURES, Document, Point
from tenfold.bench.studies.diff.metrics import find_preference, list_results
from tenfold.bench.studies.diff.pairs import DELAYS, pair_points, without
from tenfold.chaos.base.comparison import Change, Comparison, Estimate, Scale, compare

LOAD_RATIO_MAX = 2.0
REPORTED_OPTIONS = ("rounds", "seconds_per_cell", "only", "kills", "seed", "seconds", "replicas", "keys")
"""Fields that show some options of a report that has no `options`."""


class Difference(NamedTuple):
    """A point of each run. Their settings are the same, or differ only in what the user has changed."""

    a: Point
    b: Point
    comparison: Comparison


class Diff(NamedTuple):
    """The comparison of two runs."""

    a: Run
    b: Run
    differences: list[Difference]
    only_a: list[Point]
    only_b: list[Point]
    warnings: list[str]


def compare_runs(a: Run, b: Run) -> Diff:
    warnings = [*_warn_of_failures(a, b), *_warn_of_hosts(a, b), *_warn_of_options(a, b)]
    a, b = _borrow_labels(a, b), _borrow_labels(b, a)
    points_a, points_b = list_results(a), list_results(b)
    pairs = pair_points(points_a, points_b)
    ranges_a, ranges_b = _typical_ranges(points_a), _typical_ranges(points_b)
    was_busy = max(a.description.other_programs_cpu, b.description.other_programs_cpu) >= BUSY_SHARE
    differences = []
    for point_a, point_b in pairs:
        typical_ratio = max(ranges_a.get(point_a.metric, 1), ranges_b.get(point_b.metric, 1))
        scale = Scale(find_preference(point_b, b), typical_ratio=typical_ratio)
        comparison = compare(Estimate(point_a.value, point_a.spread), Estimate(point_b.value, point_b.spread), scale)
        if was_busy and comparison.change is not Change.EQUAL:
            comparison = comparison._replace(change=Change.DISTORTED)
        differences.append(Difference(point_a, point_b, comparison))
    only_a = without(points_a, (point for point, _ in pairs))
    only_b = without(points_b, (point for _, point in pairs))
    return Diff(a, b, differences, only_a, only_b, warnings)


def _typical_ranges(points: Sequence[Point]) -> dict[str, float]:
    """Return, by metric, the median ratio of a point's highest round to its lowest."""
    ranges = defaultdict(list)
    for point in points:
        low, high = point.spread or (0, 0)
        if low > 0:
            ranges[point.metric].append(high / low)
    return {metric: median(ratios) for metric, ratios in ranges.items()}


def describe_outcome(comparison: Comparison) -> Document:
    """Return the fields of a difference in `--json` that say how B compares with A."""
    return {"verdict": comparison.change, "exceeds_noise": comparison.is_apart, "rating": comparison.rating}


def _borrow_labels(run: Run, other: Run) -> Run:
    """Give the targets of a run of 0.8.0 or earlier, which have only names, the labels of the other run."""
    labels = {point.key: point.label for point in other.points}
    points = [replace(point, label=point.label or labels.get(point.key, "")) for point in run.points]
    return run._replace(points=points)


# -- warnings ----------------------------------------------------------------------------------------------------------


def _warn_of_failures(a: Run, b: Run) -> list[str]:
    count_a, count_b = (sum(point.value for point in run.points if point.metric == FAILURES) for run in (a, b))
    return [f"Failed operations: {count_a:,.0f} in A and {count_b:,.0f} in B."] if count_a or count_b else []


def _warn_of_hosts(a: Run, b: Run) -> list[str]:
    warnings = []
    if changes := _describe_changes(a.description.machine, b.description.machine):
        warnings.append(f"The hosts differ: {changes}.")
    if changes := _describe_changes(a.description.peers, b.description.peers):
        warnings.append(f"The peers' versions differ: {changes}.")
    for label, run in (("A", a), ("B", b)):
        if (share := run.description.other_programs_cpu) >= BUSY_SHARE:
            warnings.append(f"The host was busy in {label}: other programs took {share:.0%} of its CPU time.")
    load_a, load_b = a.description.load_average, b.description.load_average
    if load_a is not None and load_b is not None and max(load_a, load_b) > LOAD_RATIO_MAX * max(1, min(load_a, load_b)):
        warnings.append(f"The load average was {load_a:g} in A and {load_b:g} in B. Other programs may have been busy.")
    return warnings


def _warn_of_options(a: Run, b: Run) -> list[str]:
    options_a, options_b = a.description.options, b.description.options
    warnings = []
    for label, options in (("A", options_a), ("B", options_b)):
        if options is None:
            warnings.append(f"{label} is from 0.6.0 or earlier, which recorded only part of its options and its host.")
        elif options.get("--quick"):
            warnings.append(f"{label} was a quick trial, so only large differences show.")
    if changes := _describe_changes(*_comparable_options(a, b)):
        warnings.append(f"The options differ: {changes}.")
    return warnings


def _comparable_options(a: Run, b: Run) -> tuple[Mapping[str, object], Mapping[str, object]]:
    if a.description.options is None or b.description.options is None:
        return _reported_options(a), _reported_options(b)
    return a.description.options, b.description.options


def find_changed_options(a: Run, b: Run) -> dict[str, list[str]]:
    """Return the texts of A and B for each option in which they differ."""
    return _find_changes(*_comparable_options(a, b))


def _reported_options(run: Run) -> dict[str, object]:
    options = {field: run.report[field] for field in REPORTED_OPTIONS if field in run.report}
    if isinstance(options.get("rounds"), list):  # Some benchmarks list their rounds' results there.
        options["rounds"] = len(options["rounds"])
    for delay in DELAYS:
        values = {dict(point.settings).get(delay) for point in run.points}
        options[delay] = sorted(value for value in values if isinstance(value, int | float))
    return options


def _find_changes(a: Mapping[str, object], b: Mapping[str, object]) -> dict[str, list[str]]:
    """Return the texts of the entries that both runs recorded with different values."""
    return {name: [format_option(a[name]), format_option(b[name])] for name in a if name in b and a[name] != b[name]}


def _describe_changes(a: Mapping[str, object], b: Mapping[str, object]) -> str:
    return "; ".join(f"{name} is {in_a} in A and {in_b} in B" for name, (in_a, in_b) in _find_changes(a, b).items())


def format_option(value: object) -> str:
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(value, list):
        value = ",".join(map(str, value))
    return "not set" if value in (None, "") else str(value)
