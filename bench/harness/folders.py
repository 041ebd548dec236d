"""The folder in which a run is kept, and how a run is read back."""

import csv
import json
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.bench.harness.points import POINT_INDEX, Document, Point, list_points
from tenfold.bench.harness.released_reports import released_index
from tenfold.cluster.errors import invalid

POINTS_CSV = "points.csv"
FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r")


class Description(msgspec.Struct):
    """What a report says about its run. Releases up to 0.6.0 wrote only the first two fields."""

    benchmark: str
    machine: dict[str, object]
    version: str | None = None
    finished_at: str | None = None
    options: dict[str, object] | None = None
    load_average: float | None = None
    other_programs_cpu: float = 0.0
    peers: dict[str, object] = {}


class Run(NamedTuple):
    """A report that was read from the JSON file `path`."""

    path: Path
    description: Description
    report: Document
    points: list[Point]


def create_run_folder(directory: Path, benchmark: str, finished_at: datetime) -> Path:
    """Create a folder that no other run has, even one that ends in the same second."""
    name = f"{benchmark}-{finished_at:%Y%m%d-%H%M%S}"
    folder = directory / name
    number = 1
    while True:
        try:
            folder.mkdir()
        except FileExistsError:
            number += 1
            folder = directory / f"{name}-{number}"
        else:
            return folder


def write_points(path: Path, points: Sequence[Point]) -> None:
    """Write a CSV file with a row for each point, and a column for each setting that any of them has."""
    settings = dict.fromkeys(name for point in points for name, _ in point.settings)
    with path.open("w", encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["name", *settings, "metric", "value", "low", "high"])
        for point in points:
            values = map(dict(point.settings).get, settings)
            cells = [point.title, *values, point.metric, point.value, *(point.spread or (None, None))]
            writer.writerow(map(_quote_formula, cells))


def _quote_formula(cell: object) -> object:
    """Keep a spreadsheet from evaluating a name that the user chose."""
    return f"'{cell}" if isinstance(cell, str) and cell.startswith(FORMULA_STARTS) else cell


def read_run(path: Path) -> Run:
    """Read a JSON report, or the only one in a folder. Raises InvalidArgument."""
    if path.is_dir():
        reports = sorted(path.glob("*.json"))
        if len(reports) != 1:
            raise invalid(str(path), f"contains {len(reports)} JSON files; name one report, or the folder of one run")
        (path,) = reports
    try:
        report = json.loads(path.read_bytes())
        description = msgspec.convert(report, Description)
        if POINT_INDEX not in report:
            report[POINT_INDEX] = released_index(report)
        points = {point.key: point for point in list_points(report)}
    except OSError as error:
        raise invalid(str(path), f"cannot be read: {error.strerror}") from None
    except (LookupError, TypeError, ValueError, RecursionError, msgspec.ValidationError) as error:
        problem = f"it lacks the field {error}" if isinstance(error, KeyError) else str(error)
        raise invalid(str(path), f"is not the JSON report of a benchmark: {problem}") from None
    return Run(path, description, report, list(points.values()))
