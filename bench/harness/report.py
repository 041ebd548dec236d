"""Benchmark reports as JSON and text, and the command-line options that the benchmarks share."""

from __future__ import annotations

import json
import math
import os
import platform
import shutil
from collections.abc import Sequence
from datetime import datetime
from importlib.metadata import version
from pathlib import Path
from typing import Annotated, NamedTuple

import psutil
import typer

from tenfold.bench.harness.folders import POINTS_CSV, create_run_folder, write_points
from tenfold.bench.harness.points import Document as Document
from tenfold.bench.harness.points import list_points
from tenfold.client.cli.output import Exit, Output, fail, note, render_table


def _refuse_nan(number: float) -> float:
    if math.isnan(number):  # It passes Typer's check of the range.
        raise typer.BadParameter("must be a number")
    return number


SecondsOption = Annotated[
    float, typer.Option(min=0.1, max=3600, callback=_refuse_nan, help="Measure each load for this many seconds.")
]
RoundsOption = Annotated[int, typer.Option(min=1, max=100, help="Measure each figure this many times.")]
OutOption = Annotated[Path, typer.Option("--out", help="Write the report to this directory.", file_okay=False)]
QuickOption = Annotated[bool, typer.Option("--quick", help="Run a short trial. Its figures are too noisy to quote.")]
DEFAULT_OUT = Path("build/bench")


class Column(NamedTuple):
    """A table column: its heading, the field of a row that it shows, and how to format that."""

    heading: str
    field: str
    format_spec: str = ""
    """A specification for `format`. "d" rounds to an integer, and "" leaves the value as it is."""

    def format_cell(self, row: Document) -> object:
        """Return this column's value in `row`, formatted with `format_spec`. "d" rounds it to an integer."""
        value = row[self.field]
        if self.format_spec == "d":
            return round(value)
        return format(value, self.format_spec) if self.format_spec else value


def render_rows(columns: Sequence[Column], rows: Sequence[Document]) -> str:
    """Return a text table that shows `columns` of each row."""
    headings = tuple(column.heading for column in columns)
    return render_table(headings, [[column.format_cell(row) for column in columns] for row in rows])


def publish(
    output: Output,
    directory: Path,
    name: str,
    results: Document,
    text: str,
    failure: str,
    *plots: Path,
    summary: str = "",
) -> None:
    """Write the report to NAME.json and NAME.txt in `directory`, and print it, or its `summary` if it has one.

    `plots` are files that the caller has already written. The next run replaces all of these, so they are also copied
    to a folder of this run, beside its points.csv. If `failure` is not empty, the command fails with it.
    """
    directory.mkdir(parents=True, exist_ok=True)
    finished_at = datetime.now().astimezone()
    folder = create_run_folder(directory, name, finished_at)
    options = {option: value for option, value in output.options.items() if option != "--out"}
    document = {
        "benchmark": name,
        "version": version("tenfold"),
        "finished_at": finished_at.isoformat(timespec="seconds"),
        "options": json.loads(json.dumps(options, default=str)),  # Some are paths.
        "machine": describe_machine(),
        "load_average": round(os.getloadavg()[0], 1),
        "folder": str(folder),
        **results,
    }
    json_path = directory / f"{name}.json"
    json_path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
    text_path = directory / f"{name}.txt"
    text_path.write_text(text + "\n", encoding="utf-8")
    paths = (json_path, text_path, *plots)
    for path in paths:
        shutil.copy(path, folder)
    write_points(folder / POINTS_CSV, list_points(json.loads(json_path.read_bytes())))
    note(f"bench: wrote {', '.join(map(str, paths))}")
    note(f"bench: this run is kept in {folder}; compare it with another by `tenfold bench diff`")
    output.result(document, summary or text)
    if failure:
        fail(Exit.FAILED, failure)


def describe_machine() -> dict[str, object]:
    """Return the facts about this host that the figures depend on."""
    return {
        "host": platform.node(),
        "cpus": os.cpu_count(),
        "processor": _name_processor(),
        "memory_gib": round(psutil.virtual_memory().total / 2**30),
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
    }


def _name_processor() -> str:
    """Return the processor's model, or its architecture where Linux names no model."""
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())
