"""The options of `tenfold bench failover`, and its text report."""

import math
from dataclasses import replace
from typing import Annotated

import typer

from tenfold.bench.harness.cluster import SHARDS
from tenfold.bench.harness.host import check_host
from tenfold.bench.harness.options import MILLISECONDS, parse_integers
from tenfold.bench.harness.peers.versions import read_versions
from tenfold.bench.harness.points import Rows, every_field
from tenfold.bench.harness.report import DEFAULT_OUT, INTERRUPTED, OutOption, Report
from tenfold.bench.studies.failover.measurement import Plan, measure
from tenfold.bench.studies.failover.page import build_document
from tenfold.bench.studies.failover.results import DEFAULT_TIMEOUT_MS, Results
from tenfold.bench.studies.failover.scenarios import SCENARIOS, parse_scenarios
from tenfold.bench.studies.failover.systems import DEFAULT_SETUP, NODES, Setup
from tenfold.client.cli.cluster.options import (
    COMPARES_HELP,
    USUAL_REPLICAS,
    USUAL_REPLICAS_HELP,
    Leaders,
    Sync,
    ZoneRtt,
    Zones,
    election_timeout_option,
    nodes_option,
    parse_zones,
    replicas_option,
    shards_option,
)
from tenfold.client.cli.command import command
from tenfold.client.cli.output import Output
from tenfold.cluster.errors import invalid
from tenfold.cluster.local.cluster_file import check_settings
from tenfold.cluster.topology import (
    ELECTION_TIMEOUT_MS_MAX,
    ELECTION_TIMEOUT_MS_MIN,
    parse_election_timeout,
    parse_topology,
)

app = typer.Typer()

KILLS = 50
ROUNDS = 3
JITTER_MS = 400
JITTER_MS_MAX = 5000


@command(app, interrupted=INTERRUPTED)
async def failover(
    output: Output,
    out: OutOption = DEFAULT_OUT,
    faults: Annotated[
        str | None,
        typer.Option(
            metavar="NAMES",
            help=f"Inject these comma-separated faults, one at a time: {', '.join(SCENARIOS)}, or all. "
            "Default: kill, and with --election-timeout also pause.",
        ),
    ] = None,
    kills: Annotated[
        int | None,
        typer.Option(
            "--kills",
            "--rounds",
            min=1,
            max=1000,
            help=f"Inject each fault this many times. Default: {KILLS} without --faults and --election-timeout, and "
            f"otherwise {ROUNDS}.",
        ),
    ] = None,
    seconds: Annotated[
        float | None,
        typer.Option(
            min=1,
            max=120,
            help="Keep each fault up for this many seconds, or longer while a put waits. Default: 3 if it kills the "
            "node, 20 for the jitter, and otherwise 15; more for an election timeout above 1s.",
        ),
    ] = None,
    election_timeout: Annotated[
        str | None,
        election_timeout_option(
            COMPARES_HELP, "With this option, the needless elections under jitter are counted too."
        ),
    ] = None,
    jitter: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help=f"With --election-timeout, delay each message between nodes by up to this. Default: {JITTER_MS}ms.",
        ),
    ] = None,
    nodes: Annotated[int | None, nodes_option(f"Default: {NODES}, or one for each replica or zone.")] = None,
    replicas: Annotated[int | None, replicas_option(USUAL_REPLICAS_HELP)] = None,
    shards: Annotated[int, shards_option()] = SHARDS,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    sync: Sync = True,
    etcd: Annotated[
        bool | None,
        typer.Option(help="Measure etcd too, if it is installed. Default: yes, unless you change the cluster."),
    ] = None,
    targets: Annotated[
        bool | None,
        typer.Option(help="Fail if Tenfold misses its own targets. Default: yes, unless you change the cluster."),
    ] = None,
) -> None:
    """Measure how long clients wait when a leader fails, and compare with etcd.

    Each kill takes about 15 seconds, and any other fault up to 40. The result includes a page with charts.
    """
    plan = make_plan(faults, kills, seconds, election_timeout, jitter)
    setup = make_setup(nodes, replicas, shards, zones, zone_rtt, leaders, sync=sync)
    plan = with_setup(plan, setup, etcd=etcd, targets=targets)
    other_programs = check_host()
    build_report(await measure(plan)).publish(output, out, other_programs)


def make_plan(
    faults: str | None, rounds: int | None, seconds: float | None, election_timeout: str | None, jitter: str | None
) -> Plan:
    """Check the options, and fill in the defaults. Raises InvalidArgument."""
    if seconds is not None and math.isnan(seconds):  # It passes Typer's check of the range.
        raise invalid("seconds", "must be a number")
    if election_timeout is None:
        if jitter is not None:
            raise invalid("jitter", "needs --election-timeout")
        scenarios = parse_scenarios("kill" if faults is None else faults)
        return Plan(scenarios, rounds or (KILLS if faults is None else ROUNDS), [DEFAULT_TIMEOUT_MS], seconds)
    limits = (ELECTION_TIMEOUT_MS_MIN, ELECTION_TIMEOUT_MS_MAX)
    requested_ms = parse_integers("election_timeout", election_timeout, MILLISECONDS, *limits)
    timeouts_ms = [parse_election_timeout(f"{timeout_ms}ms") for timeout_ms in requested_ms]
    jitters_ms = [JITTER_MS] if jitter is None else parse_integers("jitter", jitter, MILLISECONDS, 1, JITTER_MS_MAX)
    if len(jitters_ms) > 1:
        raise invalid("jitter", "takes one duration")
    # A kill breaks connections, which ends the wait for the election timeout. Only a hang shows what that costs.
    scenarios = parse_scenarios("kill,pause" if faults is None else faults)
    return Plan(scenarios, rounds or ROUNDS, timeouts_ms, seconds, jitters_ms[0])


def make_setup(
    nodes: int | None,
    replicas: int | None,
    shards: int,
    zones: str | None,
    zone_rtt: str | None,
    leaders: str | None,
    *,
    sync: bool,
) -> Setup:
    """Fill in the defaults of the cluster's options."""
    zone_names = tuple(parse_zones(zones))
    nodes = max(NODES, replicas or 0, len(zone_names)) if nodes is None else nodes
    replicas = min(USUAL_REPLICAS, nodes) if replicas is None else replicas
    return Setup(nodes, replicas, shards, zone_names, zone_rtt, leaders, sync)


def with_setup(plan: Plan, setup: Setup, *, etcd: bool | None, targets: bool | None) -> Plan:
    """Return the plan for this cluster. Raises InvalidArgument if the cluster is invalid, or cannot fail over."""
    for timeout_ms in plan.election_timeouts_ms:
        topology = parse_topology(setup.zones, setup.zone_rtt, setup.leaders, f"{timeout_ms}ms")
        check_settings(setup.nodes, setup.replicas, setup.shards, setup.zones, topology)
    if setup.replicas < USUAL_REPLICAS:
        raise invalid("replicas", f"{setup.replicas}, must be at least {USUAL_REPLICAS} for a shard to fail over")
    is_default = setup == DEFAULT_SETUP
    if etcd and not is_default:
        raise invalid("etcd", f"is comparable only with the default cluster, of {DEFAULT_SETUP.describe()}")
    with_etcd = is_default if etcd is None else etcd
    return replace(plan, setup=setup, with_etcd=with_etcd, with_targets=is_default if targets is None else targets)


def build_report(results: Results) -> Report:
    fields = {**results.to_document(), "peers": read_versions(["etcd"])}
    by_system = Rows(names=("$name", "$fault"), settings=("election_timeout_ms",))
    return Report(
        "failover",
        fields,
        build_document(results),
        points=every_field(fields, faults=by_system, jitter=by_system),
        targets=results.targets(),
    )
