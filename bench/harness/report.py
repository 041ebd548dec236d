"""The report that every benchmark ends with, and the command-line options that the benchmarks share."""

import json
import math
import os
import platform
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from importlib.metadata import version
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from tenfold.bench.harness import host
from tenfold.bench.harness.data_disk import describe_data_in_memory, name_file_system
from tenfold.bench.harness.folders import POINTS_CSV, create_run_folder, write_points
from tenfold.bench.harness.points import POINT_INDEX, PointIndex, every_field, list_points
from tenfold.bench.harness.points import Document as Document
from tenfold.bench.harness.targets import Target, describe_missed, render_targets, skip_timed
from tenfold.chaos.base.report.document import Document as ReportDocument
from tenfold.chaos.base.report.markup import Block, Detail, capitalize
from tenfold.chaos.base.report.terminal import render_text
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.cgroups import usable_cores, usable_memory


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
QUICK_CAUTION = "This was a quick trial, so its figures are noisy. Leave out --quick for figures to quote."
DEFAULT_OUT = Path("build/bench")
INTERRUPTED = "bench: interrupted; cleaning up"


@dataclass(frozen=True, slots=True)
class Report:
    """The result of the benchmark `name`: the `fields` of NAME.json, the `content` of NAME.txt, and points."""

    name: str
    fields: Document
    content: ReportDocument | Sequence[str | Block]
    """A document also becomes NAME.html, whose path is the field `page`. Strings are printed as they are."""
    points: PointIndex | None = None
    """Which fields have the figures for points.csv and `tenfold bench diff`. By default, every number is one."""
    targets: Sequence[Target] | None = None
    """They become the field `findings`, points, and the last table of the text. One that is missed is a failure."""
    plots: Mapping[str, Callable[[Path], bool]] = field(default_factory=dict)
    """By file name, a function that draws the plot. It returns False if matplotlib is missing."""
    failure: str = ""
    """If this is not empty, the command fails with it."""
    is_virtual_time: bool = False
    """Whether all figures come from simulated time, so that a busy host cannot distort them."""

    def publish(self, output: Output, directory: Path, other_programs_before: float = 0.0) -> None:
        """Write the files to `directory`, print the report, and fail the command if the benchmark has failed.

        The next run replaces these files, so they are also copied to a folder of this run, beside its points.csv.
        The benchmark's processes must have ended, because this checks whether the host is busy.
        `other_programs_before` is what `host.check_host` returned before the run.
        """
        other_programs = 0.0 if self.is_virtual_time else max(other_programs_before, host.measure_other_programs())
        report = self
        if self.targets and other_programs >= host.BUSY_SHARE:
            report = replace(self, targets=skip_timed(self.targets, host.BUSY_REASON))
        report._publish(output, directory, other_programs)

    def _publish(self, output: Output, directory: Path, other_programs: float) -> None:
        missed = describe_missed(self.targets or ())
        memory_warning = "" if self.is_virtual_time else describe_data_in_memory()
        host_warning = f"{host.describe_busy_host(other_programs)} {memory_warning}".strip()
        directory.mkdir(parents=True, exist_ok=True)
        finished_at = datetime.now().astimezone()
        folder = create_run_folder(directory, self.name, finished_at)
        json_path, text_path, page_path = (directory / f"{self.name}.{suffix}" for suffix in ("json", "txt", "html"))
        description = _describe_run(output, finished_at, folder, other_programs)
        document = {"benchmark": self.name, **description, **self._results(page_path)}
        json_path.write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")
        text_path.write_text(self.to_text(Detail.TEXT, host_warning) + "\n", encoding="utf-8")
        paths = [json_path, text_path]
        summary = self.to_text(Detail.SCREEN, host_warning)
        if isinstance(self.content, ReportDocument):
            self.content.with_warning(f"{host_warning} {capitalize(missed)}".strip()).write_page(page_path)
            paths.append(page_path)
            summary += f"\n\nOpen {page_path} for the charts."
        paths += [directory / name for name, draw in self.plots.items() if draw(directory / name)]
        for path in paths:
            shutil.copy(path, folder)
        write_points(folder / POINTS_CSV, list_points(json.loads(json_path.read_bytes())))
        note(f"bench: wrote {', '.join(map(str, paths))}")
        note(f"bench: this run is kept in {folder}; compare it with another by `tenfold bench diff`")
        output.report(document, summary)
        if host_warning and output.json_wanted:
            note(host_warning)
        if failure := self.failure or missed:
            fail(Exit.FAILED, failure)

    def to_text(self, detail: Detail, host_warning: str = "") -> str:
        if isinstance(self.content, ReportDocument):
            parts = [self.content.with_warning(host_warning).to_text(detail)]
        else:
            parts = [host_warning, *(part if isinstance(part, str) else render_text(part) for part in self.content)]
        return "\n\n".join(filter(None, [*parts, render_targets(self.targets) if self.targets else ""]))

    def _results(self, page_path: Path) -> Document:
        results = dict(self.fields)
        if self.targets is not None:
            results["findings"] = [target.to_document() for target in self.targets]
        if isinstance(self.content, ReportDocument):
            results["page"] = str(page_path)
        results[POINT_INDEX] = msgspec.to_builtins(every_field(self.fields) if self.points is None else self.points)
        return results


def _describe_run(output: Output, finished_at: datetime, folder: Path, other_programs: float) -> Document:
    options = {option: value for option, value in output.options.items() if option != "--out"}
    return {
        "version": version("tenfold"),
        "finished_at": finished_at.isoformat(timespec="seconds"),
        "options": json.loads(json.dumps(options, default=str)),  # Some are paths.
        "machine": describe_machine(),
        "load_average": round(os.getloadavg()[0], 1),
        "other_programs_cpu": round(other_programs, 3),
        "folder": str(folder),
    }


def describe_machine() -> dict[str, object]:
    """Return the facts about this host that the figures depend on. The cores and the memory are those it may use."""
    return {
        "host": platform.node(),
        "cpus": usable_cores(),
        "processor": _name_processor(),
        "memory_gib": round(usable_memory().total / 2**30),
        "file_system": name_file_system(),
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()} {platform.machine()}",
    }


def _name_processor() -> str:
    """Return the processor's model, or its architecture where Linux names no model."""
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())
