"""`tenfold bench load`: its options, the clusters that it measures, and its report."""

from __future__ import annotations

import os
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from tenfold.bench.cluster import SHARDS
from tenfold.bench.options import COUNT, parse_integers
from tenfold.bench.replication import REPLICAS_MAX
from tenfold.bench.replication.plan import format_replicas
from tenfold.bench.report import DEFAULT_OUT, OutOption, publish
from tenfold.bench.saturation.curve import Curve
from tenfold.bench.saturation.options import (
    ConsistencyOption,
    DistributionOption,
    Keys,
    MixOption,
    Reads,
    ValueSize,
    WorkloadOption,
    WorkloadOptions,
    parse_load,
    refuse_options,
)
from tenfold.bench.saturation.page import write_page
from tenfold.bench.saturation.plot import write_plot
from tenfold.bench.saturation.results import Results
from tenfold.bench.saturation.runner import measure_curve, prepared_data
from tenfold.bench.saturation.workloads import Load
from tenfold.chaos.base.report.plots import NO_PLOT
from tenfold.client.cli.command import command, definite_failures
from tenfold.client.cli.lookup import connect, require_local
from tenfold.client.cli.output import Output, note
from tenfold.client.client import Client
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.local_cluster import LocalCluster

app = typer.Typer()

PAGE = "load.html"
PLOT = "load.svg"
REPLICAS = "1,3,5"
CORES_PER_GENERATOR = 4
"""By default, most of the host's cores are left to the nodes."""

Replicas = Annotated[
    str | None,
    typer.Option("--replicas", help=f"Draw a curve for each of these replication factors. Default: {REPLICAS}."),
]
Shards = Annotated[
    int | None,
    typer.Option("--shards", min=1, max=DEFAULT.shards_max, help=f"Create this many shards. Default: {SHARDS}."),
]
Seconds = Annotated[
    float, typer.Option("--seconds", min=0.1, max=60, help="Measure each rate for at least this many seconds.")
]
GeneratorCount = Annotated[
    int | None,
    typer.Option(
        "--generators", min=1, max=64, help="Send the load from this many processes. Default: one for four cores."
    ),
]
Directory = Annotated[
    Path | None,
    typer.Option("--dir", help="Measure the running cluster in this directory, instead of temporary ones."),
]


@command(app, "load", interrupted="bench: interrupted; cleaning up")
async def measure_load(
    output: Output,
    workload: WorkloadOption = "kv",
    mix: MixOption = None,
    reads: Reads = None,
    value_size: ValueSize = None,
    keys: Keys = None,
    distribution: DistributionOption = None,
    consistency: ConsistencyOption = None,
    replicas: Replicas = None,
    shards: Shards = None,
    running: Directory = None,
    seconds: Seconds = 2.0,
    generators: GeneratorCount = None,
    out: OutOption = DEFAULT_OUT,
) -> None:
    """Draw latency against throughput for your own load, up to saturation.

    All options apply together. The rate of an open loop rises to twice what the cluster serves. The page load.html
    shows where each curve saturates, and what the limit was. A curve takes under a minute.
    """
    load = parse_load(workload, WorkloadOptions(mix, reads, value_size, keys, distribution, consistency))
    generators = generators or max(1, len(os.sched_getaffinity(0)) // CORES_PER_GENERATOR)
    if running is not None:
        refuse_options(
            {"replicas": replicas, "shards": shards}, "cannot be combined with --dir, whose cluster has its own"
        )
        require_local(running, "tenfold bench load")
    factors = parse_integers("--replicas", REPLICAS if replicas is None else replicas, COUNT, low=1, high=REPLICAS_MAX)
    if find_spec("matplotlib") is None:
        note(f"bench: {NO_PLOT}")
    out.mkdir(parents=True, exist_ok=True)  # This fails before the run if the report cannot be written.
    with definite_failures():
        if running is not None:
            curves = [await _measure_running(running, load, generators, seconds)]
        else:
            curves = []
            for factor in factors:
                note(f"bench: starting a cluster with {format_replicas(factor)}")
                async with (
                    LocalCluster(factor, factor, shards or SHARDS) as cluster,
                    Client.from_directory(cluster.directory) as client,
                    prepared_data(client, load, must_remove=False),
                ):
                    curves.append(await measure_curve(cluster, client, load, generators, seconds))
    write_report(output, out, Results(load.describe(), True, curves))


async def _measure_running(directory: Path, load: Load, generators: int, seconds: float) -> Curve:
    cluster = LocalCluster.at(directory)
    try:
        async with (
            connect(directory, DEFAULT.deadline_ms_default / 1000) as client,
            prepared_data(client, load, must_remove=True),
        ):
            return await measure_curve(cluster, client, load, generators, seconds)
    finally:
        await cluster.close()


def write_report(output: Output, out: Path, results: Results) -> None:
    files = [out / PAGE]
    write_page(out / PAGE, results)
    if write_plot(out / PLOT, results):
        files.append(out / PLOT)
    summary = results.render_summary()
    failure = "" if all(curve.peak_per_s for curve in results.curves) else "a cluster served no request"
    document = {**results.to_document(), "page": str(out / PAGE)}
    text = f"{summary}\n\n{results.render_steps()}"
    publish(
        output, out, "load", document, text, failure, *files, summary=f"{summary}\n\nOpen {out / PAGE} for the charts."
    )
