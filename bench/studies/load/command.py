"""`tenfold bench load`: its options, its run and its report."""

import os
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from tenfold.bench.harness.cluster import SHARDS
from tenfold.bench.harness.drivers.workloads import Load
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.points import PointIndex, Rows
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, Report
from tenfold.bench.studies.load.clusters import (
    Address,
    ClusterOptions,
    Directory,
    NodeCpu,
    Nodes,
    Replicas,
    Shards,
    list_sizes,
    open_running,
    parse_node_cpu,
    plan_clusters,
)
from tenfold.bench.studies.load.options import (
    CLIENTS_MAX,
    ConsistencyOption,
    DistributionOption,
    InMemory,
    Keys,
    MixOption,
    Partitions,
    Reads,
    ValueSize,
    WorkloadOption,
    WorkloadOptions,
    parse_load,
)
from tenfold.bench.studies.load.page import build_document
from tenfold.bench.studies.load.plot import write_plot
from tenfold.bench.studies.load.results import Results
from tenfold.bench.studies.load.runner import FULL_SEARCH, Plan, Search, measure_clusters
from tenfold.bench.studies.load.workload_file import FileLoad
from tenfold.chaos.base.report.plots import NO_PLOT
from tenfold.client.cli.cluster.options import ElectionTimeout, Leaders, Sync, ZoneRtt, Zones
from tenfold.client.cli.command import command, definite_failures, was_passed
from tenfold.client.cli.output import Output, note
from tenfold.cluster.cgroups import usable_cores
from tenfold.cluster.errors import invalid
from tenfold.cluster.handle import ClusterHandle
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.security.token import ADDRESS_VARIABLE

app = typer.Typer()

PLOT = "load.svg"
CORES_PER_GENERATOR = 4
"""By default, most of the host's cores are left to the nodes."""
QUICK_SECONDS = 0.3
QUICK_ROUNDS = 2
QUICK_SEARCH_S = 30
"""The rounds of three clusters and the report must fit into the rest of a minute, also on a slow host."""

Clients = Annotated[
    int | None,
    typer.Option(
        "--clients",
        min=1,
        max=CLIENTS_MAX,
        help="Spread the load over this many separate clients, each with one request at a time. Default: one client "
        "for each generator, which merges concurrent requests.",
    ),
]
ClientsPerNode = Annotated[
    int | None,
    typer.Option(
        "--clients-per-node",
        min=1,
        max=CLIENTS_MAX,
        help="Use this many separate clients for each node, so that the clients grow with the cluster. Default: see "
        "--clients.",
    ),
]
PeakOnly = Annotated[
    bool,
    typer.Option(
        "--peak-only",
        help="Measure only each peak and one low rate, and no latency curve or overload. It needs separate clients.",
    ),
]
Quick = Annotated[
    bool,
    typer.Option(
        "--quick",
        help=f"Answer within a minute, with fewer rates, --seconds {QUICK_SECONDS} and --rounds {QUICK_ROUNDS}. Zones "
        "and many nodes or clients take longer. The figures are too noisy to quote.",
    ),
]
TargetRate = Annotated[
    int | None,
    typer.Option("--target-rate", min=1, max=10**9, help="Report how many nodes this many requests a second need."),
]
Rounds = Annotated[int, typer.Option("--rounds", min=2, max=100, help="Measure each peak this many times.")]
Seconds = Annotated[
    float, typer.Option("--seconds", min=0.1, max=60, help="Measure each rate for at least this many seconds.")
]
GeneratorCount = Annotated[
    int | None,
    typer.Option(
        "--generators", min=1, max=64, help="Send the load from this many processes. Default: one for four cores."
    ),
]
Zone = Annotated[
    str | None, typer.Option("--zone", help="Send the load from this zone. Default: at no distance from any node.")
]


@command(app, "load", interrupted=INTERRUPTED)
async def measure_load(
    output: Output,
    context: typer.Context,
    workload: WorkloadOption = "kv",
    mix: MixOption = None,
    reads: Reads = None,
    value_size: ValueSize = None,
    keys: Keys = None,
    distribution: DistributionOption = None,
    consistency: ConsistencyOption = None,
    partitions: Partitions = None,
    in_memory: InMemory = False,
    nodes: Nodes = None,
    replicas: Replicas = None,
    node_cpu: NodeCpu = None,
    clients: Clients = None,
    clients_per_node: ClientsPerNode = None,
    target_rate: TargetRate = None,
    shards: Shards = None,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    sync: Sync = True,
    zone: Zone = None,
    running: Directory = None,
    address: Address = None,
    quick: Quick = False,
    seconds: Seconds = 2.0,
    rounds: Rounds = 5,
    peak_only: PeakOnly = False,
    generators: GeneratorCount = None,
    out: OutOption = DEFAULT_OUT,
) -> None:
    """Measure the capacity for your own load, by replicas or by nodes.

    All options apply together. The rate of an open loop rises to twice what each cluster serves, which takes about a
    minute for each. The page load.html shows the capacities, their limits and the latencies. Pass --node-cpu and
    --clients-per-node so that the nodes are the limit, and not this host.

    With zones, the page also shows each zone's latency for each place of the leaders, and with each zone down.
    """
    if quick:
        seconds = seconds if was_passed(context, "seconds") else QUICK_SECONDS
        rounds = rounds if was_passed(context, "rounds") else QUICK_ROUNDS
        output.options = {**output.options, "--seconds": seconds, "--rounds": rounds}
    options = WorkloadOptions(mix, reads, value_size, keys, distribution, consistency, partitions, in_memory or None)
    load = parse_load(workload, options)
    plan = Plan(
        load=load,
        zone=zone or "",
        generators=generators or max(1, int(usable_cores()) // CORES_PER_GENERATOR),
        seconds=seconds,
        rounds=rounds,
        clients=clients,
        node_cpu=parse_node_cpu(node_cpu),
        is_temporary=running is None and address is None,
        clients_per_node=clients_per_node,
        is_peak_only=peak_only,
        search=Search(fills_knee=False, ends_at=time.monotonic() + QUICK_SEARCH_S) if quick else FULL_SEARCH,
    )
    settings = ClusterOptions(nodes, node_cpu, replicas, shards, zones, zone_rtt, leaders, election_timeout, sync)
    temporary = plan_clusters(settings, plan.zone) if plan.is_temporary else []
    async with AsyncExitStack() as stack:
        with definite_failures():
            clusters: Sequence[ClusterHandle] = temporary
            if not plan.is_temporary:
                clusters = [await open_running(running, address, settings)]
                stack.push_async_callback(clusters[0].close)
            for node_count, shard_count in _list_shapes(plan, settings, clusters[0]):
                _check_plan(plan, node_count, shard_count, generators)
            _announce(plan, clusters[0])
            out.mkdir(parents=True, exist_ok=True)  # This fails before the run if the report cannot be written.
            other_programs = check_host()
            await _start_clusters(temporary, stack)
            curves, placements = await measure_clusters(clusters, plan)
    description = _describe(plan, sync=sync)
    built_in = load if isinstance(load, Load) else None
    results = Results(description, built_in, curves, placements, target_rate, _list_typed_options(context), quick)
    write_report(output, out, results, other_programs)


def _describe(plan: Plan, *, sync: bool) -> str:
    parts = [plan.load.describe(), plan.zone and f"from the zone {plan.zone}", "" if sync else "without fsync"]
    return ", ".join(filter(None, parts))


async def _start_clusters(clusters: Sequence[LocalCluster], stack: AsyncExitStack) -> None:
    for number, cluster in enumerate(clusters, 1):
        note(f"bench: starting temporary cluster {number} of {len(clusters)}")
        await stack.enter_async_context(cluster)


def _list_shapes(plan: Plan, settings: ClusterOptions, first: ClusterHandle) -> list[tuple[int, int]]:
    """Return the numbers of nodes and of shards of each cluster that will be measured."""
    if plan.is_temporary:
        return [(nodes, settings.shards or SHARDS) for nodes, _ in list_sizes(settings)]
    return [(len(first.nodes), first.settings.shards)]


def _check_plan(plan: Plan, nodes: int, shards: int, typed_generators: int | None) -> None:
    """Raise InvalidArgument if the options contradict each other, or do not suit a cluster of this size."""
    clients = plan.count_clients(nodes)
    if plan.clients and plan.clients_per_node:
        raise invalid("--clients-per-node", "cannot be combined with --clients")
    if plan.is_peak_only and not clients:
        raise invalid("--peak-only", "needs --clients or --clients-per-node; otherwise only the curve finds the peak")
    if clients and clients > CLIENTS_MAX:
        raise invalid("--clients-per-node", f"{nodes} nodes would have {clients:,} clients, at most {CLIENTS_MAX:,}")
    if typed_generators and clients and typed_generators > clients:
        raise invalid("--generators", f"{typed_generators} processes need as many clients, but a cluster has {clients}")
    if isinstance(plan.load, Load) and plan.load.service == "queue" and plan.load.partitions > shards:
        raise invalid(
            "--partitions", f"{plan.load.partitions}, at most {shards}: a queue has at most one in each shard"
        )


def _announce(plan: Plan, cluster: ClusterHandle) -> None:
    if find_spec("matplotlib") is None:
        note(f"bench: {NO_PLOT}")
    if not plan.is_temporary:
        note(f"bench: measuring the cluster {cluster.location}, which slows down its other clients")
        if isinstance(plan.load, FileLoad):
            note("bench: warning: what the workload file writes stays in the cluster")
    elif os.environ.get(ADDRESS_VARIABLE):
        note(
            f"bench: measuring temporary clusters, and not the one in {ADDRESS_VARIABLE}; "
            f'for that one, pass --address "${ADDRESS_VARIABLE}"'
        )


def _list_typed_options(context: typer.Context) -> dict[str, str | None]:
    """Return the options that differ from their defaults, except those of the output. A flag has the value None."""
    return {
        (option.secondary_opts if value is False else option.opts)[0]: None if isinstance(value, bool) else str(value)
        for option in context.command.params
        if (value := context.params.get(option.name or "")) not in (None, option.default)
        and option.name not in ("out", "json")
    }


def _index_points(results: Results) -> PointIndex:
    """Name the nodes only if the user has chosen them, so that other runs have the same points as in 0.8.0."""
    cluster = ("nodes", "replicas") if "--nodes" in results.options else ("replicas",)
    return {
        "curves": Rows(settings=cluster, metrics=("peak_per_s", "cpu_us_per_request")),
        "points": Rows(settings=(*cluster, "offered_per_s"), metrics=("served_per_s", "p50_ms", "p99_ms")),
        "zones": Rows(("$request from $zone", "leader in $leaders", "$down down"), cluster, ("p50_ms",)),
    }


def write_report(output: Output, out: Path, results: Results, other_programs_before: float = 0.0) -> None:
    Report(
        "load",
        results.to_document(),
        build_document(results),
        points=_index_points(results),
        plots={PLOT: lambda path: write_plot(path, results.charts, results.curves if results.has_curves else ())},
        failure="" if all(curve.peak_per_s for curve in results.curves) else "a cluster served no request",
    ).publish(output, out, other_programs_before)
