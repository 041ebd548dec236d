"""The figures of a JSON report as one flat list, for points.csv and for `tenfold bench diff`.

A *point* is one metric of one measurement, such as the p99 of puts to five replicas. Each report carries a *point
index*, in which its benchmark declares the fields that have figures, and what tells their rows apart. So this module
knows no benchmark, and the JSON has each figure only once. Every measured target is a point too.

A row gives the spread of its metric X either as `ranges[X]`, or as `rounds_X` with `median`, `low` and `high`.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from string import Template
from typing import Any

import msgspec

from tenfold.chaos.base.comparison import Estimate

Document = Mapping[str, Any]
"""A JSON object: a report, or one row of it."""
Settings = tuple[tuple[str, str | float | None], ...]

POINT_INDEX = "point_index"
UNINDEXED_FIELDS = ("machine", "options", "load_average", "other_programs_cpu", "peers", "findings", "services")
"""The fields of any report that describe its run, that of its targets, and the table that repeats some."""
FAILURES = "failures"
"""A row's failed operations by their error. They are a point only if there are any."""
ROUNDS_PREFIX = "rounds_"
SAMPLE_METRIC = "median"


class Rows(msgspec.Struct, frozen=True, omit_defaults=True):
    """How the rows in one field of a report become points."""

    names: tuple[str, ...] = ()
    """The parts of a row's name, such as "leader in $zone". A part is left out if one of its fields is empty."""
    settings: tuple[str, ...] = ()
    """The fields that say what a row measured."""
    metrics: tuple[str, ...] = ()
    """The fields with the figures. By default, every other number is one, and its name starts with the path to it."""

    def name_parts(self, row: Document) -> list[str]:
        parts = map(Template, self.names)
        return [part.substitute(row) for part in parts if all(map(row.get, part.get_identifiers()))]

    def settings_of(self, row: Document) -> Settings:
        fields = (field for field in self.settings if field in row)
        return tuple((field, row[field]) for field in fields if not isinstance(row[field], dict | list))


PointIndex = Mapping[str, Rows]


@dataclass(frozen=True, slots=True)
class Point:
    """One figure. `spread` is its lowest and its highest round, or a confidence interval, if the report has either."""

    name: str
    settings: Settings
    metric: str
    value: float
    spread: tuple[float, float] | None = None
    label: str = ""
    """A target's label."""

    @property
    def title(self) -> str:
        return self.label or self.name

    @property
    def key(self) -> tuple[str, Settings, str]:
        """What identifies the same point in another run."""
        return self.name, self.settings, self.metric


def every_field(fields: Document, **tables: Rows) -> dict[str, Rows]:
    """Return an index of all `fields`. The rows of a table are numbered, unless `tables` says how to name them."""
    return {field: Rows() for field in fields if field not in UNINDEXED_FIELDS} | tables


def list_points(report: Document) -> list[Point]:
    """Return the points of a report. Raises LookupError, TypeError or ValueError if it is malformed."""
    points = [_target_point(target) for target in report.get("findings", ()) if target["figure"] is not None]
    for field, rows in msgspec.convert(report[POINT_INDEX], dict[str, Rows]).items():
        if rows.metrics:
            table = msgspec.convert(report[field], list[dict[str, Any]])
            points += [point for row in table for point in _declared_points(row, rows)]
        else:
            points += _walk({field: report.get(field)}, rows, "", ())
    return [point for point in points if math.isfinite(point.value)]


def _declared_points(row: Document, rows: Rows) -> Iterator[Point]:
    name, settings = ", ".join(rows.name_parts(row)), rows.settings_of(row)
    for metric in rows.metrics:
        if row[metric] is not None:
            yield _metric_point(row, name, settings, metric)
    if failures := sum(dict(row.get(FAILURES, ())).values()):
        yield Point(name, settings, FAILURES, failures)


def _metric_point(row: Document, name: str, settings: Settings, metric: str) -> Point:
    if isinstance(rounds := row.get(ROUNDS_PREFIX + metric), dict):
        return Point(name, settings, metric, float(rounds["median"]), (float(rounds["low"]), float(rounds["high"])))
    if metric in row.get("ranges", ()):
        low, high = map(float, row["ranges"][metric])
        return Point(name, settings, metric, float(row[metric]), (low, high))
    return Point(name, settings, metric, float(row[metric]))


def _target_point(target: Document) -> Point:
    spread = None
    if target.get("spread") and len(target["rounds"]) > 1:  # A single round says nothing about the noise.
        low, high = map(float, target["spread"])
        spread = (low, high)
    label = str(target.get("label", ""))
    return Point(str(target["name"]), (), str(target["unit"]), float(target["figure"]), spread, label)


def _walk(row: Document, rows: Rows, name: str, settings: Settings) -> Iterator[Point]:
    """Yield every number in `row`, named by the path to it. A list of numbers is a sample, and gives its median."""
    for field, value in row.items():
        path = f"{name}, {field}" if name else field
        if _is_number(value):
            yield _metric_point(row, name, settings, field)
        elif isinstance(value, dict) and not field.startswith(ROUNDS_PREFIX):
            yield from _walk(value, rows, path, settings)
        elif isinstance(value, list) and value and all(map(_is_number, value)):
            yield Point(path, settings, SAMPLE_METRIC, median(value), Estimate.of_median(value).spread)
        elif isinstance(value, list):
            yield from _walk_table([item for item in value if isinstance(item, dict)], rows, path, settings)


def _walk_table(table: Sequence[Document], rows: Rows, name: str, settings: Settings) -> Iterator[Point]:
    """Yield the points of a table. Its rows are numbered if their names and settings do not tell them apart."""
    names = [", ".join([name, *rows.name_parts(row)]) for row in table]
    row_settings = list(map(rows.settings_of, table))
    if len(set(zip(names, row_settings, strict=True))) < len(table):
        names = [f"{row_name}, row {number}" for number, row_name in enumerate(names, 1)]
    for row, row_name, own_settings in zip(table, names, row_settings, strict=True):
        figures = {field: value for field, value in row.items() if field not in rows.settings}
        yield from _walk(figures, rows, row_name, settings + own_settings)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
