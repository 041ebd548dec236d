"""`tenfold bench compare`: measure each service against a baseline that runs on the same host in the same minutes.

A baseline is another system that does the same work, such as etcd for keys. A machine's speed drifts, so Tenfold and
the baseline take turns. In each round, each system is measured for one window of a few seconds. The result is the
median of the rounds' ratios.

Each result has a guard: a limit that a host with two cores meets by a wide margin, so that missing it indicates a
regression. The command consists of parts that can run separately: the comparisons, and two measurements of resource
use.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated

import typer

from tenfold.bench.comparisons import (
    blob,
    cache,
    edge,
    items,
    kv,
    memcached,
    mongodb,
    queue,
    requests,
    resources,
    search,
    sql,
    stream,
    zookeeper,
)
from tenfold.bench.options import parse_names
from tenfold.bench.report import DEFAULT_OUT, OutOption, QuickOption, publish
from tenfold.bench.targets import Target
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, render_table

app = typer.Typer()

ROUNDS = 5
QUICK_ROUNDS = 2
WINDOW_S = 4.0
QUICK_WINDOW_S = 1.0
IDLE_WINDOWS = 2.5
"""Idle CPU use is measured for this many windows, but for at least `IDLE_S_MIN` seconds."""
IDLE_S_MIN = 3.0

Comparison = Callable[[int, float], Awaitable[list[Target]]]
"""Takes the number of rounds and the length of a measurement window in seconds."""

COMPARISONS: dict[str, Comparison] = {
    "batches": kv.compare_batches,
    "singles": kv.compare_with_plain_client,
    "blob": blob.compare_with_files_and_tcp,
    "cache": cache.compare_with_redis,
    "edge": edge.compare_with_nginx,
    "etcd": kv.compare_with_etcd,
    "items": items.compare_with_puts,
    "queue": queue.compare_with_rabbitmq,
    "full": queue.compare_backlogs,
    "requests": requests.compare_single_requests,
    "search": search.compare_with_fts5,
    "sql": sql.compare_with_postgres,
    "stream": stream.compare_with_nats,
    "memcached": memcached.compare_with_memcached,
    "mongodb": mongodb.compare_with_replica_set,
    "zookeeper": zookeeper.compare_with_zookeeper,
}
PARTS = (*COMPARISONS, "idle", "memory")
"""The names that `--only` accepts. The parts `idle` and `memory` have no baseline and no rounds."""


def render_results(targets: Sequence[Target]) -> str:
    """Return a table of the results, each with the lowest and the highest round and with its guard."""
    rows = []
    for target in targets:
        name, figure, unit, guard, verdict = target.to_row()
        spread = "-" if target.spread is None else f"{target.spread[0]:.2f} to {target.spread[1]:.2f}"
        if target.met is not None:  # A skipped result keeps its verdict, which has the reason.
            verdict = "ok" if target.met else "REGRESSION"
        rows.append([name, figure, spread, unit, guard, verdict])
    return render_table(("measurement", "result", "spread", "unit", "guard", "verdict"), rows)


def describe_regressions(targets: Sequence[Target]) -> str:
    """Return a message naming the results that are worse than their guards, or "" if there are none."""
    names = [target.name for target in targets if target.met is False]
    return f"worse than the guard against regression: {'; '.join(names)}" if names else ""


async def _run_part(name: str, rounds: int, window_s: float) -> list[Target]:
    """Run one part of `--only`, and return its results."""
    if name == "idle":
        return await resources.measure_idle_cpu(seconds=max(IDLE_S_MIN, IDLE_WINDOWS * window_s))
    if name == "memory":
        return await resources.measure_memory()
    return await COMPARISONS[name](rounds, window_s)


@command(app)
@command(app, "peers", hidden=True)
async def compare(
    output: Output,
    context: typer.Context,
    out: OutOption = DEFAULT_OUT,
    quick: QuickOption = False,
    memory: Annotated[
        bool, typer.Option("--memory", help="Also load a million keys and measure the nodes' memory use.")
    ] = False,
    only: Annotated[
        str,
        typer.Option("--only", help=f"Run only these parts, separated by commas: {', '.join(PARTS)}."),
    ] = "",
    rounds: Annotated[
        int | None, typer.Option("--rounds", min=1, max=100, help="Alternate the systems this often. Default: 5.")
    ] = None,
    seconds: Annotated[
        int | None,
        typer.Option("--seconds", min=1, max=60, help="Measure for this many seconds at a time. Default: 4."),
    ] = None,
) -> None:
    """Compare Tenfold with other systems on this host.

    The baselines are the bare disk, etcd, RabbitMQ, NATS, Redis, Memcached, MongoDB, ZooKeeper, nginx, Postgres and a
    plain client. Their runs alternate with Tenfold's. Each result is a ratio with its spread over the rounds. The
    command also measures idle CPU use. It fails if a result is worse than its guard against regression.
    """
    parts = list(PARTS)
    if only:
        parts = parse_names("--only", only, parts)
        if memory and "memory" not in parts:
            parts = [*parts, "memory"]
    elif not memory:
        parts.remove("memory")
    default_rounds = QUICK_ROUNDS if quick else ROUNDS
    default_window_s = QUICK_WINDOW_S if quick else WINDOW_S
    targets: list[Target] = []
    for part in parts:
        targets += await _run_part(part, rounds or default_rounds, seconds or default_window_s)
    document = {"findings": [target.to_document() for target in targets]}
    # The report is named after the command as it was typed: `compare` or its old name `peers`.
    publish(output, out, context.info_name or "", document, render_results(targets), describe_regressions(targets))
