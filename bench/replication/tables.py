"""The report's tables that belong to no sweep: the counts by replication factor, fresh reads, and the weaker modes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tenfold.bench.replication.findings import describe_anomalies, format_ms
from tenfold.bench.replication.freshness import DELAYS_MS
from tenfold.bench.replication.modes import LeaderFault
from tenfold.bench.replication.plan import format_callers, format_replicas
from tenfold.bench.replication.results import Results


class Table(NamedTuple):
    """Figures that are formatted as text. The first column has the rows' labels."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]


def tabulate_counts(results: Results) -> Table:
    rows = [
        [
            f"{format_replicas(case.setup.replicas)}, {format_callers(case.callers)}",
            f"{counts.messages:.2f}",
            f"{counts.message_bytes:,.0f}",
            f"{counts.fsyncs:.2f}",
        ]
        for case, counts in results.counts.items()
    ]
    return Table("Per put, on all nodes together", ["", "Raft messages", "their bytes", "fsyncs"], rows)


def tabulate_freshness(results: Results) -> Table:
    rows = [
        [curve.label, *(f"{point.fresh} of {point.reads}" for point in curve.points)] for curve in results.freshness
    ]
    return Table("Fresh reads, by the time since the write", ["", *(f"from {ms} ms" for ms in DELAYS_MS)], rows)


def tabulate_modes(results: Results) -> Table:
    rows = [
        [mode, format_ms(p50_ms), *(describe_anomalies(mode, tallies[fault]) for fault in LeaderFault)]
        for mode, p50_ms, tallies in results.modes
    ]
    return Table("Latency and anomalies by mode", ["", "median latency", *map(str, LeaderFault)], rows)
