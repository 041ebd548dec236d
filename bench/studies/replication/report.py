"""Assemble the report of the replication benchmark from its results."""

from collections.abc import Sequence
from itertools import pairwise

from tenfold.bench.harness.points import PointIndex, Rows
from tenfold.bench.harness.report import Document, Report
from tenfold.bench.harness.text import Column, render_rows
from tenfold.bench.studies.replication.cases import Case, Followers, Setup, Work
from tenfold.bench.studies.replication.findings import TOLERANCE
from tenfold.bench.studies.replication.page import build_document, build_sections
from tenfold.bench.studies.replication.plan import COMBINED_TOPIC, MANY_CALLERS, Metric
from tenfold.bench.studies.replication.results import Results
from tenfold.chaos.base.report.markup import element, off_screen, section

CAPACITY_NOTE = "To measure the capacity for your own load, use `tenfold bench load`."
GRID_COLUMNS = (
    Column("replicas", "factor"),
    Column("operation", "work"),
    Column("callers", "callers"),
    Column("operations/s", "operations_per_s", "d"),
    Column("p50 ms", "p50_ms", ".2f"),
    Column("p99 ms", "p99_ms", ".2f"),
    Column("node CPU us/op", "nodes_cpu_us_per_operation", ".1f"),
    Column("client CPU us/op", "client_cpu_us_per_operation", ".1f"),
    Column("failed", "failed"),
)
GRID_NOTE = "Rates and latencies are those of the median round. CPU times and failures are those of all rounds."
POINTS: PointIndex = {
    "points": Rows(
        names=("$work",),
        settings=(
            *("factor", "callers", "rate_per_s", "value_bytes", "zipfian"),
            *("transport", "rtt_ms", "far_rtt_ms", "fsync_ms", "followers"),
        ),
        metrics=("p50_ms", "p99_ms", "operations_per_s"),
    ),
    "follower_faults": Rows(names=("$fault",)),
    "recovery": Rows(settings=("data_mib",)),
    "bandwidth": Rows(settings=("data_mib", "limit_mib_per_s"), metrics=("rebuild_ms",)),
    "counts": Rows(settings=("factor", "callers")),
    "modes": Rows(names=("$mode",)),
}


def build_report(results: Results, detailed_topics: Sequence[str]) -> Report:
    """Return the report.

    The combined settings and the `detailed_topics` come first in the summary and on the page, and the summary includes
    their tables.
    """
    sections = build_sections(results)
    leading_topics = [COMBINED_TOPIC, *detailed_topics]
    ranks = {topic: rank for rank, topic in enumerate(leading_topics)}
    ranked_sections = sorted(sections, key=lambda section: ranks.get(section.topic, len(ranks)))
    cells: list[Document] = [results.to_row(case) for case in results.plan.grid()]
    grid = render_rows(GRID_COLUMNS, list(map(_to_grid_row, cells)))
    appendix = [
        off_screen(section("All cases", GRID_NOTE, element("pre", grid))) if cells else None,
        section("Your own load", "", element("p", CAPACITY_NOTE)),
    ]
    content = build_document(results, ranked_sections, leading_topics, appendix)
    document = {
        "seconds_per_cell": round(results.plan.rounds * results.plan.seconds, 3),
        "only": results.plan.only,
        "cells": cells,
        "rounds": results.plan.rounds,
        "disk_fsync_ms": round(results.disk_fsync_ms, 3),
        "points": [results.to_row(case) for case in results.rounds],
        "checks": [check.to_document() for check in results.checks()],
        "tolerance": TOLERANCE,
        "factors": _list_ratios(results, list(map(Setup, results.plan.replicas))),
        "followers": _list_ratios(results, [Setup(), Setup(followers=Followers.ONE_SLOW)]),
        "counts": [
            {"factor": case.setup.replicas, "callers": case.callers, **counts._asdict()}
            for case, counts in results.counts.items()
        ],
        "modes": [result.to_document() for result in results.modes],
        "follower_faults": [result._asdict() for result in results.follower_faults],
        "recovery": [size.to_document() for size in results.recovery],
        "bandwidth": [row.to_document() for row in results.bandwidth],
        "sections": [section.to_document() for section in sections],
    }
    failure = "; ".join(f"“{result.mode}” broke its guarantee" for result in results.modes if result.is_violation)
    return Report("replication", document, content, POINTS, failure=failure)


def _to_grid_row(cell: Document) -> Document:
    medians = {name: cell[f"rounds_{name}"]["median"] for name in ("operations_per_s", "p50_ms", "p99_ms")}
    return {**cell, **medians, "failed": sum(cell["failures"].values())}


def _list_ratios(results: Results, setups: Sequence[Setup]) -> list[Document]:
    """Return the JSON of the ratio of each setup to the one before it, as far as both were measured."""
    loads = {Metric.P50: (results.plan.writes[0], 1), Metric.THROUGHPUT: (Work.PUT, MANY_CALLERS)}
    ratios: list[Document] = []
    for metric, (work, callers) in loads.items():
        for baseline, case in pairwise(Case(work, setup, callers) for setup in setups):
            if case in results.rounds and baseline in results.rounds:
                factors = {"factor": case.setup.replicas, "baseline_factor": baseline.setup.replicas}
                ratio = results.ratio(case, baseline, metric)._asdict()
                differs = results.differ(case, baseline, metric)
                ratios.append({"metric": metric.name.lower(), **factors, **ratio, "differs": differs})
    return ratios
