"""`tenfold bench interfaces`: time each core call through each interface, one call at a time."""

import asyncio
import os
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from tenfold.bench.harness.cluster import BenchCluster
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.load import Figures, ProcessUsage
from tenfold.bench.harness.points import Document, Rows
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, Report, SecondsOption
from tenfold.bench.harness.text import format_ms
from tenfold.bench.internal.interfaces.callers import COMMAND, INTERFACES, Callers, resolve
from tenfold.bench.internal.interfaces.calls import ITEMS_PER_FILE, SERVICES
from tenfold.chaos.base.report.markup import Table, table
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output, note
from tenfold.cluster.errors import invalid

app = typer.Typer()

METRICS = {"ms": "median time", "caller_cpu_ms": "CPU time of the caller", "node_cpu_ms": "CPU time of the nodes"}


def _caller_cpu_s() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


async def measure_call(call: Callable[[], object], nodes: ProcessUsage, seconds: float) -> Figures:
    """Repeat a call for at least `seconds`, and return the METRICS of one call."""
    times_s: list[float] = []
    caller_s, nodes_s, ends_at = _caller_cpu_s(), nodes.cpu_seconds(), time.perf_counter() + seconds
    while not times_s or time.perf_counter() < ends_at:
        started_at = time.perf_counter()
        await resolve(call())
        times_s.append(time.perf_counter() - started_at)
    return {
        "ms": 1000 * median(times_s),
        "caller_cpu_ms": 1000 * (_caller_cpu_s() - caller_s) / len(times_s),
        "node_cpu_ms": 1000 * (nodes.cpu_seconds() - nodes_s) / len(times_s),
    }


async def measure_services(services: Sequence[str], nodes: int, items: int, seconds: float) -> list[Document]:
    """Return a row for each call and interface."""
    rows: list[Document] = []
    async with BenchCluster(nodes=nodes, replicas=min(nodes, 3)) as cluster:
        await cluster.local.wait_for_preferred_leaders()
        with ExitStack() as stack:
            callers = Callers(cluster, Path(stack.enter_context(TemporaryDirectory())), stack)
            async with callers.async_client:
                for service in services:
                    note(f"bench: {service}")
                    async for name, ways in SERVICES[service](callers, items):
                        for interface, call in ways.items():
                            await asyncio.sleep(0)  # Most calls block the event loop, which handles Ctrl-C.
                            if interface != COMMAND:  # A command always starts cold.
                                await resolve(call())
                            figures = await measure_call(call, cluster.usage(), seconds)
                            rows.append({"call": f"{service}: {name}", "interface": interface, **figures})
    return rows


def tabulate(rows: Sequence[Document], metric: str) -> Table:
    """Return a table of one metric, with a row for each call and a column for each interface."""
    calls: dict[str, dict[str, str]] = {}
    for row in rows:
        calls.setdefault(row["call"], dict.fromkeys(INTERFACES, ""))[row["interface"]] = format_ms(row[metric])
    return table((METRICS[metric], *INTERFACES), ([call, *cells.values()] for call, cells in calls.items()), INTERFACES)


@command(app, interrupted=INTERRUPTED, hidden=True)
async def interfaces(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    only: Annotated[
        str, typer.Option("--only", help=f"Measure only these of {', '.join(SERVICES)}. By default, measure all.")
    ] = "",
    nodes: Annotated[int, typer.Option("--nodes", min=1, max=9, help="Start this many nodes.")] = 3,
    items: Annotated[
        int, typer.Option("--items", min=ITEMS_PER_FILE, max=1_000_000, help="Read this many keys or records at once.")
    ] = 50_000,
    seconds: SecondsOption = 0.5,
) -> None:
    """Time each core call, small and large, through both clients, typed gRPC, S3, Redis, Kafka and the command line.

    This takes about three minutes.
    """
    services = only.split(",") if only else list(SERVICES)
    if unknown := [service for service in services if service not in SERVICES]:
        raise invalid("--only", f"{unknown[0]!r} is unknown; choose from {', '.join(SERVICES)}")
    other_programs = check_host()
    rows = await measure_services(list(dict.fromkeys(services)), nodes, items, seconds)
    points = {"calls": Rows(names=("$call", "$interface"), metrics=tuple(METRICS))}
    report = Report("interfaces", {"calls": rows}, [tabulate(rows, metric) for metric in METRICS], points)
    report.publish(output, out, other_programs)
