"""`tenfold bench load`: its options, the clusters that it measures, and its report."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from tenfold.bench.harness.cluster import SHARDS
from tenfold.bench.harness.options import COUNT, parse_integers
from tenfold.bench.harness.report import DEFAULT_OUT, OutOption, publish
from tenfold.bench.studies.load.options import (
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
from tenfold.bench.studies.load.page import write_page
from tenfold.bench.studies.load.plot import write_plot
from tenfold.bench.studies.load.results import Results
from tenfold.bench.studies.load.runner import Plan, measure_cluster
from tenfold.bench.studies.load.workload_file import FileLoad
from tenfold.bench.studies.load.workloads import Load
from tenfold.bench.studies.replication import REPLICAS_MAX
from tenfold.chaos.base.report.plots import NO_PLOT
from tenfold.client.cli.cluster.options import ElectionTimeout, Leaders, ZoneRtt, Zones, parse_zones
from tenfold.client.cli.command import command, definite_failures
from tenfold.client.cli.lookup import require_local
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.ring.zones import require_zone

app = typer.Typer()

PAGE = "load.html"
PLOT = "load.svg"
REPLICAS = "1,3,5"
CORES_PER_GENERATOR = 4
"""By default, most of the host's cores are left to the nodes."""

Replicas = Annotated[
    str | None,
    typer.Option(
        "--replicas",
        help=f"Draw a curve for each of these replication factors. Default: {REPLICAS}, or one replica for each zone.",
    ),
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
Zone = Annotated[
    str | None, typer.Option("--zone", help="Send the load from this zone. Default: at no distance from any node.")
]


class ClusterOptions(NamedTuple):
    """The options of temporary clusters, as they were typed."""

    replicas: str | None
    shards: int | None
    zones: str | None
    zone_rtt: str | None
    leaders: str | None
    election_timeout: str | None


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
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    zone: Zone = None,
    running: Directory = None,
    seconds: Seconds = 2.0,
    generators: GeneratorCount = None,
    out: OutOption = DEFAULT_OUT,
) -> None:
    """Draw latency against throughput for your own load, up to saturation.

    All options apply together. The rate of an open loop rises to twice what the cluster serves. The page load.html
    shows where each curve saturates, and what the limit was. A curve takes about a minute.

    With zones, the page also shows each zone's latency for each place of the leaders, and with each zone down.
    """
    load = parse_load(workload, WorkloadOptions(mix, reads, value_size, keys, distribution, consistency))
    generators = generators or max(1, len(os.sched_getaffinity(0)) // CORES_PER_GENERATOR)
    plan = Plan(load, zone or "", generators, seconds)
    settings = ClusterOptions(replicas, shards, zones, zone_rtt, leaders, election_timeout)
    clusters = _plan_clusters(settings, plan) if running is None else [_open_running(running, settings, plan)]
    if find_spec("matplotlib") is None:
        note(f"bench: {NO_PLOT}")
    out.mkdir(parents=True, exist_ok=True)  # This fails before the run if the report cannot be written.
    curves, placements = [], []
    with definite_failures():
        for number, cluster in enumerate(clusters, 1):
            async with AsyncExitStack() as stack:
                if running is None:
                    note(f"bench: starting cluster {number} of {len(clusters)}")
                    await stack.enter_async_context(cluster)
                else:
                    stack.push_async_callback(cluster.close)
                curve, own_placements = await measure_cluster(cluster, plan, is_temporary=running is None)
            curves.append(curve)
            placements += own_placements
    description = f"{load.describe()}, from the zone {zone}" if zone else load.describe()
    write_report(output, out, Results(description, isinstance(load, Load), curves, placements))


def _plan_clusters(options: ClusterOptions, plan: Plan) -> list[LocalCluster]:
    """Return a temporary cluster for each replication factor, not yet started. Raises InvalidArgument."""
    zones = parse_zones(options.zones)
    if plan.zone:
        require_zone("zone", plan.zone, zones)
    default = str(len(zones)) if zones else REPLICAS
    replicas = default if options.replicas is None else options.replicas
    return [
        LocalCluster(
            nodes=max(factor, len(zones)),
            replicas=factor,
            shards=options.shards or SHARDS,
            zones=zones,
            zone_rtt=options.zone_rtt,
            leaders=options.leaders,
            election_timeout=options.election_timeout,
        )
        for factor in parse_integers("--replicas", replicas, COUNT, low=1, high=REPLICAS_MAX)
    ]


def _open_running(directory: Path, options: ClusterOptions, plan: Plan) -> LocalCluster:
    refuse_options(options._asdict(), "cannot be combined with --dir, whose cluster has its own settings")
    require_local(directory, "tenfold bench load")
    cluster = LocalCluster.at(directory)
    if not cluster.launcher.processes(cluster.nodes):
        fail(Exit.FAILED, f"the cluster in {directory} is not running; start it with `tenfold up`")
    if isinstance(plan.load, FileLoad):
        note("bench: warning: what the workload file writes stays in the cluster")
    return cluster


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
