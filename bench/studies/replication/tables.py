"""The report's tables that belong to no sweep, such as the counts by replication factor and the weaker modes."""

from collections.abc import Sequence
from typing import NamedTuple

from tenfold.bench.harness.text import format_ms, format_range_ms, format_replicas
from tenfold.bench.studies.replication.findings import describe_anomalies
from tenfold.bench.studies.replication.modes import LeaderFault
from tenfold.bench.studies.replication.plan import format_callers
from tenfold.bench.studies.replication.results import Results


class Figures(NamedTuple):
    """A table as the JSON has it. The first column has the rows' labels."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]


def tabulate_counts(results: Results) -> Figures:
    rows = [
        [
            f"{format_replicas(case.setup.replicas)}, {format_callers(case.callers)}",
            f"{counts.messages:.2f}",
            f"{counts.message_bytes:,.0f}",
            f"{counts.fsyncs:.2f}",
        ]
        for case, counts in results.counts.items()
    ]
    return Figures("Per put, on all nodes together", ["", "Raft messages", "their bytes", "fsyncs"], rows)


def tabulate_bandwidth(results: Results) -> Figures:
    rows = [
        [
            f"{row.limit_mib_per_s} MiB/s" if row.limit_mib_per_s else "no limit",
            f"{format_ms(row.rebuild_ms.median)} ({format_range_ms(row.rebuild_ms).removesuffix(' ms')})",
            format_ms(row.minimum_ms) if row.minimum_ms else "-",
        ]
        for row in results.bandwidth
    ]
    return Figures(f"{results.bandwidth[0].data_mib} MiB, by the bandwidth", ["", "rebuild", "size ÷ bandwidth"], rows)


def tabulate_modes(results: Results) -> Figures:
    rows = [
        [mode, format_ms(p50_ms), *(describe_anomalies(mode, tallies[fault]) for fault in LeaderFault)]
        for mode, p50_ms, tallies in results.modes
    ]
    return Figures("Latency and anomalies by mode", ["", "median latency", *map(str, LeaderFault)], rows)


def tabulate_follower_faults(results: Results) -> Figures:
    rows = [
        [row.fault, f"{row.slow_puts} of {row.puts}", *map(format_ms, (row.p50_ms, row.p99_ms, row.max_ms))]
        for row in results.follower_faults
    ]
    columns = ["", "slow in the worst trial", "median", "p99", "longest"]
    return Figures("Puts from the moment of one follower's fault", columns, rows)


def tabulate_recovery(results: Results) -> Figures:
    rows = [
        [
            f"{size.data_mib} MiB",
            format_ms(size.copy_ms.median),
            format_ms(size.idle_rebuild_ms.median),
            format_ms(size.rebuild_ms.median),
            format_ms(size.healthy.latency_ms(0.99)),
            *(format_ms(size.rebuilding.latency_ms(quantile)) for quantile in (0.99, 1.0)),
            f"{size.failures:,}",
        ]
        for size in results.recovery
    ]
    columns = ["", "copy", "idle rebuild", "with clients", "p99 before", "p99 meanwhile", "longest put", "failed puts"]
    return Figures("Data of the lost replica", columns, rows)
