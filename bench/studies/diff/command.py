"""`tenfold bench diff`: compare two runs of one benchmark, or two of `chaos run`."""

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from tenfold.bench.harness.folders import Run, read_run
from tenfold.bench.harness.points import Document, Point
from tenfold.bench.harness.report import DEFAULT_OUT, OutOption
from tenfold.bench.studies.diff.differences import compare_runs, describe_outcome, find_changed_options
from tenfold.bench.studies.diff.page import build_document, describe_measurement
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output
from tenfold.cluster.errors import invalid

app = typer.Typer()

PAGE = "diff.html"
NAMES_OF_COMPARE = {"compare", "peers"}


@command(app)
def diff(
    output: Output,
    a: Annotated[
        Path, typer.Argument(metavar="FIRST", help="The first run: its folder, or a benchmark's JSON report.")
    ],
    b: Annotated[Path, typer.Argument(metavar="SECOND", help="The run to compare with the first.")],
    out: OutOption = DEFAULT_OUT,
) -> None:
    """Compare two runs of a benchmark or of `chaos run`, and show in which figures the second is better or worse.

    The command names the settings in which the runs differ, and the page diff.html has the figures of both. A
    difference does not change the exit code.
    """
    from tenfold.chaos.variants.runs import holds_experiments  # It imports the checkers, which benchmarks do not need.

    if holds_experiments(a) and holds_experiments(b):
        _diff_experiments(output, a, b, out)
    elif holds_experiments(a) or holds_experiments(b):
        experiment, other = (a, b) if holds_experiments(a) else (b, a)
        raise invalid(str(other), f"is not a run of `chaos run`, as {experiment} is")
    else:
        _diff_benchmarks(output, a, b, out)


def _diff_experiments(output: Output, a: Path, b: Path, out: Path) -> None:
    from tenfold.bench.studies.diff import experiments
    from tenfold.chaos.variants import report

    results = experiments.compare_experiments(a, b)
    out.mkdir(parents=True, exist_ok=True)
    report.write_page(out / PAGE, results)
    output.report(
        {**experiments.to_document(results), "page": str(out / PAGE)}, report.render_text(results, out / PAGE)
    )


def _diff_benchmarks(output: Output, a: Path, b: Path, out: Path) -> None:
    run_a, run_b = read_run(a), read_run(b)
    name_a, name_b = run_a.description.benchmark, run_b.description.benchmark
    if name_a != name_b and {name_a, name_b} != NAMES_OF_COMPARE:
        raise invalid(str(b), f"is a run of `bench {name_b}`, but {a} is one of `bench {name_a}`")
    result = compare_runs(run_a, run_b)
    out.mkdir(parents=True, exist_ok=True)
    report = build_document(result)
    report.write_page(out / PAGE)
    document = {
        "a": _run_document(run_a),
        "b": _run_document(run_b),
        "warnings": result.warnings,
        "changed_settings": find_changed_options(run_a, run_b),
        "differences": [
            {
                "measurement": describe_measurement(row.a, row.b),
                "a": _point_document(row.a),
                "b": _point_document(row.b),
                **describe_outcome(row.comparison),
            }
            for row in result.differences
        ],
        "only_a": list(map(_point_document, result.only_a)),
        "only_b": list(map(_point_document, result.only_b)),
        "page": str(out / PAGE),
    }
    output.report(document, f"{report.to_text()}\n\nOpen {out / PAGE} for all figures.")


def _run_document(run: Run) -> Document:
    return {"path": str(run.path), **msgspec.structs.asdict(run.description)}


def _point_document(point: Point) -> Document:
    return {
        "name": point.title,
        "settings": dict(point.settings),
        "metric": point.metric,
        "value": point.value,
        "spread": point.spread,
    }
