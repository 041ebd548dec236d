"""The figures of any benchmark's JSON report as one flat list, for points.csv and for `tenfold bench diff`.

A point is one metric of one measurement, such as the p99 of puts to five replicas. Only the JSON is read, so the
reports of earlier releases have points too.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

from tenfold.bench.harness.labels import label_of
from tenfold.bench.harness.ratios import PAIRS_MIN, median_interval

Document = Mapping[str, Any]
"""A JSON object: a report, or one row of it."""
Settings = tuple[tuple[str, str | float | None], ...]

RUN_FIELDS = ("machine", "options", "load_average")
"""These describe a run, and are not its results."""
CASE_SETTINGS = (
    "factor",
    "callers",
    "rate_per_s",
    "value_bytes",
    "zipfian",
    "transport",
    "rtt_ms",
    "far_rtt_ms",
    "fsync_ms",
    "followers",
)
CASE_METRICS = ("p50_ms", "p99_ms", "operations_per_s")
FAILURES = "failures"
"""A case has a point with this metric only if an operation has failed."""
REPLICATION_TABLES = ("follower_faults", "recovery", "counts", "modes")
ROW_NAMES = ("name", "scenario", "store", "phase", "mode", "fault", "workload", "program")
ROW_SETTINGS = ("nodes", "shards", "factor", "callers", "r", "w", "seed", "data_mib", "election_timeout_ms")
"""With `ROW_NAMES`, the fields that tell the rows of a table apart."""
ROUNDS_PREFIX = "rounds_"
"""The field `rounds_X` has the median, the lowest and the highest round of the metric X."""


@dataclass(frozen=True, slots=True)
class Point:
    """One figure. `spread` is its lowest and its highest round, or a confidence interval, if the report has either."""

    name: str
    settings: Settings
    metric: str
    value: float
    spread: tuple[float, float] | None = None

    @property
    def key(self) -> tuple[str, Settings, str]:
        """What identifies the same point in another run."""
        return self.name, self.settings, self.metric


def list_points(report: Document) -> list[Point]:
    """Return the points of a report. Raises LookupError, TypeError or ValueError if it is malformed."""
    if report["benchmark"] == "replication":
        cases = report["points"] if "points" in report else report["cells"]
        points = [point for case in cases for point in _case_points(case)]
        others = {field: report.get(field) for field in REPLICATION_TABLES}
    elif report["benchmark"] == "load":
        points = list(_load_points(report))
        others = {}
    else:
        points = [_target_point(target) for target in report.get("findings", ()) if target["figure"] is not None]
        others = {field: value for field, value in report.items() if field not in (*RUN_FIELDS, "findings", "witness")}
    return [point for point in (*points, *_walk(others, "", ())) if math.isfinite(point.value)]


def _case_points(case: Document) -> Iterator[Point]:
    settings = tuple((name, case[name]) for name in CASE_SETTINGS if name in case)
    for metric in CASE_METRICS:
        yield _metric_point(case, str(case["work"]), settings, metric)
    if failures := sum(dict(case["failures"]).values()):
        yield Point(str(case["work"]), settings, FAILURES, failures)


def _load_points(report: Document) -> Iterator[Point]:
    """Yield the points of `bench load`. Its rates come from a fixed series, so two runs have many in common."""
    for curve in report["curves"]:
        yield _ranged_point(curve, "", (("replicas", curve["replicas"]),), "peak_per_s")
    for step in report["points"]:
        settings = (("replicas", step["replicas"]), ("offered_per_s", step["offered_per_s"]))
        for metric in ("served_per_s", "p50_ms", "p99_ms"):
            yield _ranged_point(step, "", settings, metric)
        if failures := sum(dict(step["failures"]).values()):
            yield Point("", settings, FAILURES, failures)
    for row in report["zones"]:
        name = f"{row['request']} from {row['zone']}, leader in {row['leaders']}"
        name += f", {row['down']} down" if row["down"] else ""
        yield _ranged_point(row, name, (("replicas", row["replicas"]),), "p50_ms")


def _ranged_point(row: Document, name: str, settings: Settings, metric: str) -> Point:
    low, high = map(float, row["ranges"][metric])
    return Point(name, settings, metric, float(row[metric]), (low, high))


def _metric_point(row: Document, name: str, settings: Settings, metric: str) -> Point:
    rounds = row.get(ROUNDS_PREFIX + metric)
    if not isinstance(rounds, dict):
        return Point(name, settings, metric, float(row[metric]))
    return Point(name, settings, metric, float(rounds["median"]), (float(rounds["low"]), float(rounds["high"])))


def _target_point(target: Document) -> Point:
    spread = None
    if target.get("spread") and len(target["rounds"]) > 1:  # A single round says nothing about the noise.
        low, high = map(float, target["spread"])
        spread = (low, high)
    return Point(label_of(str(target["name"])), (), str(target["unit"]), float(target["figure"]), spread)


def _walk(row: Document, name: str, settings: Settings) -> Iterator[Point]:
    """Yield every number in `row`, named by the path to it. A list of numbers is a sample, and gives its median."""
    for field, value in row.items():
        path = f"{name}, {field}" if name else field
        if _is_number(value):
            yield _metric_point(row, name, settings, field)
        elif isinstance(value, dict) and not field.startswith(ROUNDS_PREFIX):
            yield from _walk(value, path, settings)
        elif isinstance(value, list) and value and all(map(_is_number, value)):
            interval = median_interval(value) if len(value) >= PAIRS_MIN else None
            yield Point(path, settings, "median", median(value), interval)
        elif isinstance(value, list):
            yield from _walk_table([item for item in value if isinstance(item, dict)], path, settings)


def _walk_table(rows: Sequence[Document], name: str, settings: Settings) -> Iterator[Point]:
    """Yield the points of a table. Its rows are numbered if their names and settings do not tell them apart."""
    names = [", ".join([name, *(str(row[field]) for field in ROW_NAMES if field in row)]) for row in rows]
    row_settings = [tuple((field, row[field]) for field in ROW_SETTINGS if _is_number(row.get(field))) for row in rows]
    if len(set(zip(names, row_settings, strict=True))) < len(rows):
        names = [f"{row_name}, row {number}" for number, row_name in enumerate(names, 1)]
    for row, row_name, own_settings in zip(rows, names, row_settings, strict=True):
        figures = {field: value for field, value in row.items() if field not in ROW_SETTINGS}
        yield from _walk(figures, row_name, settings + own_settings)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
