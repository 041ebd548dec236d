"""Commands that start, show and stop a cluster on this host: `up`, `down`, `status`, `env` and `ring`.

A `document` is what a command prints with `--json`. The shard map says which nodes hold each shard, and is stored in
the metadata shard, an extra shard beside those for the data. A cluster is remote if its nodes run on several hosts and
are not managed by these commands.

Slow modules are imported inside the functions that need them, so that every command starts fast.
"""

from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated

import typer

from tenfold.client.cli.cluster.node_control import warn_about_killed, warn_about_start
from tenfold.client.cli.cluster.options import (
    USUAL_REPLICAS_HELP,
    ElectionTimeout,
    Leaders,
    ZoneRtt,
    Zones,
    nodes_option,
    parse_zones,
    replicas_option,
    shards_option,
)
from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command, definite_failures
from tenfold.client.cli.layout import terminal_width
from tenfold.client.cli.lookup import find_remote, is_default_cluster, require_local
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.protocols import SERVICE_NAMES

if TYPE_CHECKING:
    from tenfold.cluster.handle import ClusterHandle
    from tenfold.cluster.local.local_cluster import LocalCluster

DEFAULT_NODES = 5
DEFAULT_SHARDS = 12
PROTOCOL_NAMES = ", ".join(SERVICE_NAMES)


app = typer.Typer()

Replicas = Annotated[int | None, replicas_option("`tenfold replicas` changes that later.", USUAL_REPLICAS_HELP)]
BasePort = Annotated[
    int | None,
    typer.Option(
        help="Use this port for the first node and consecutive ports for the others. Default: free ports.",
        min=1024,
        max=65_000,
    ),
]
RepairAfter = Annotated[
    float | None,
    typer.Option(
        help="Rebuild a node's replicas on other nodes once it has been down for this many seconds. Default: 60."
    ),
]
Protocols = Annotated[
    str | None,
    typer.Option(
        help=f"Serve only these comma-separated protocols: {PROTOCOL_NAMES}, or none. Default: the previous choice, "
        "or all for a new cluster."
    ),
]
TransportName = Annotated[
    str | None,
    typer.Option(
        help="Connect the nodes with `grpc`, as on several hosts, or with the faster Unix `socket`. Running nodes "
        "change when they restart. Default: the previous choice, or grpc for a new cluster."
    ),
]
Tls = Annotated[
    bool | None,
    typer.Option(
        "--tls/--no-tls",
        help="Offer TLS on every protocol, and make `tenfold env` use it. Default: the previous choice, or off for a "
        "new cluster.",
    ),
]
DeduplicateRetries = Annotated[
    bool | None,
    typer.Option(
        "--deduplicate-retries/--no-deduplicate-retries",
        help="Apply a call once although an AWS SDK retries it. AWS applies each attempt. Default: the previous "
        "choice, or on for a new cluster.",
    ),
]
StandardPorts = Annotated[
    bool | None,
    typer.Option(
        "--standard-ports/--no-standard-ports",
        help="Serve Redis on 6379, Postgres on 5432 and so on, without a password and only to your own user. "
        "Default: the previous choice, or off for a new cluster.",
    ),
]
AwsFallback = Annotated[
    str | None,
    typer.Option(
        metavar="URL",
        help="Forward the AWS services that Tenfold lacks to this emulator on loopback, such as moto's server. "
        "`tenfold reset` empties only moto. Default: the previous choice; '' removes it.",
    ),
]
SqlSuperuser = Annotated[
    bool | None,
    typer.Option(
        "--sql-superuser/--no-sql-superuser",
        help="Make the Postgres role `tenfold` a superuser, as fixtures and migrations expect, and serve SQL only to "
        "your own user. Fixed at creation. Default: off, unless TENFOLD_SQL_SUPERUSER is 1.",
    ),
]
NoAuth = Annotated[
    bool,
    typer.Option("--no-auth", help="Turn off authentication. Use this only if no one else can reach this host."),
]


@command(app, interrupted="interrupted; stopping the nodes that are still starting")
async def up(
    output: Output,
    context: typer.Context,
    nodes: Annotated[int | None, nodes_option(f"Default: {DEFAULT_NODES}.")] = None,
    replicas: Replicas = None,
    shards: Annotated[int | None, shards_option(f"Fixed at creation. Default: {DEFAULT_SHARDS}.")] = None,
    directory: Dir = DEFAULT_DIRECTORY,
    protocols: Protocols = None,
    zones: Zones = None,
    zone_rtt: ZoneRtt = None,
    leaders: Leaders = None,
    election_timeout: ElectionTimeout = None,
    foreground: Annotated[
        bool, typer.Option("--foreground", help="Stay in the foreground, and stop the nodes when this command exits.")
    ] = False,
    base_port: BasePort = None,
    repair_after: RepairAfter = None,
    no_auth: NoAuth = False,
    transport: TransportName = None,
    tls: Tls = None,
    deduplicate_retries: DeduplicateRetries = None,
    standard_ports: StandardPorts = None,
    aws_fallback: AwsFallback = None,
    sql_superuser: SqlSuperuser = None,
    timeout: Annotated[
        float,
        typer.Option(
            help="Wait at most this many seconds for the shards' leaders, and again for the protocols.", min=1
        ),
    ] = 60.0,
) -> None:
    """Start a cluster and wait until every shard has a leader.

    If the directory holds no cluster, a new one is created. An existing cluster restarts with its stored settings and
    data, and finishes a pending reset first. The nodes keep running in the background until `tenfold down`.

    The command also waits for the protocols that had clients before, and exits with 1 if one fails to start.
    """
    from tenfold.cluster.local.local_cluster import LocalCluster

    zone_names = parse_zones(zones)
    _check_for_remote_cluster(directory)
    with definite_failures():  # An error here is a plain failure, not an unknown outcome.
        cluster = LocalCluster(
            nodes=DEFAULT_NODES if nodes is None else nodes,
            replicas=replicas,
            shards=DEFAULT_SHARDS if shards is None else shards,
            dir=directory,
            zones=zone_names,
            zone_rtt=zone_rtt,
            leaders=leaders,
            election_timeout=election_timeout,
            die_with_parent=foreground,
            base_port=base_port,
            repair_after_s=repair_after,
            protocols=protocols.split(",") if protocols is not None else None,
            auth=False if no_auth else None,
            transport=transport,
            tls=tls,
            deduplicate_retries=deduplicate_retries,
            standard_ports=standard_ports,
            aws_fallback=aws_fallback,
            sql_superuser=sql_superuser,
        )
        # `tenfold.main` has started this process early, so that nodes can be forked from it with their imports done.
        cluster.launcher.fork_server = context.obj
        try:
            if cluster.layout.exists():
                requested = {"nodes": nodes, "replicas": replicas, "shards": shards, "repair_after": repair_after}
                _check_settings_unchanged(cluster, requested, zone_names if zones is not None else None)
            async with AsyncExitStack() as stack:
                started, led_by = await _start_and_place(cluster, leaders, timeout, stack if foreground else None)
                if foreground:
                    await _run_in_foreground(cluster, started, led_by, output)
                else:
                    _print_started(cluster, started, led_by, output)
        finally:
            await cluster.close()


def _check_for_remote_cluster(directory: Path) -> None:
    """Fail `up` if the directory is a host of a remote cluster, and warn if TENFOLD_ADDRESS names such a cluster."""
    target = find_remote(directory)
    if target is None:
        return
    if target.directory is not None:
        require_local(directory, "tenfold up")  # This fails the command, with advice.
    note("TENFOLD_ADDRESS is set, so other commands reach this new cluster only with --dir")


async def _run_in_foreground(
    cluster: LocalCluster, started: list[str], leaders: dict[int, str], output: Output
) -> None:
    """Print the result of `up`, and watch the nodes until an interrupt or until none is left."""
    from tenfold.client.cli.cluster.foreground import catch_interrupts, watch_nodes

    interrupted = catch_interrupts()
    _print_started(cluster, started, leaders, output)
    await watch_nodes(cluster, interrupted)


async def _stop_unless_deleted(cluster: LocalCluster) -> None:
    if cluster.layout.exists():  # Another command may have deleted the cluster.
        await cluster.down()


async def _start_and_place(
    cluster: LocalCluster, leaders_zone: str | None, timeout_s: float, foreground: AsyncExitStack | None
) -> tuple[list[str], dict[int, str]]:
    """Start the nodes, and return their names and the leaders by shard. Closing `foreground` stops the cluster."""
    from tenfold.cluster.local.protocol_start import wait_for_protocols
    from tenfold.cluster.local.startup import stopping_on_overload

    is_new = not cluster.layout.exists()
    with _failing_on_timeout(cluster, foreground is not None):
        async with stopping_on_overload(cluster, cluster.launcher):
            started = await _start_nodes(cluster)
            if foreground is not None:  # Only now, so that a refused option leaves a running cluster alone.
                foreground.push_async_callback(_stop_unless_deleted, cluster)
            leaders = await _wait_until_usable(cluster, started, timeout_s, leaders_zone, is_new=is_new)
        await wait_for_protocols(cluster, cluster.nodes, timeout_s)
    return started, leaders


async def _start_nodes(cluster: LocalCluster) -> list[str]:
    """Start the nodes that are not running, and return their names."""
    try:
        started = await cluster.start()
    finally:
        warn_about_start(cluster)  # Lost data or a changed port matters even if the start has failed.
    total = len(cluster.nodes)
    note(f"{len(started)} of {total} nodes started, {total - len(started)} already running")
    return started


async def _wait_until_usable(
    cluster: LocalCluster, started: list[str], timeout_s: float, leaders_zone: str | None, *, is_new: bool
) -> dict[int, str]:
    """Wait until the nodes are connected and every shard has a leader. Return the leaders by shard.

    This also gives an existing cluster its leaders' zone.
    """
    from tenfold.cluster.local.startup import wait_until_usable

    leaders = await wait_until_usable(cluster, started, timeout_s, _leader_progress())
    if is_new or leaders_zone is None:
        return leaders
    await cluster.set_leaders(leaders_zone, wait=False)
    return await cluster.wait_ready(timeout_s, _leader_progress())


def _print_started(cluster: LocalCluster, started: list[str], leaders: dict[int, str], output: Output) -> None:
    """Print the result of `up`. `started` are the nodes that it started, and `leaders` has each shard's leader."""
    from tenfold.client.cli.cluster.status_view import endpoints_text, folded_endpoints_text, redundancy_text

    definition = cluster.settings
    endpoints, unavailable = cluster.endpoints()
    document = {
        "dir": str(cluster.layout.root),
        "cluster_id": definition.cluster_id,
        "started": started,
        "shards": definition.shards,
        "replication_factor": definition.replication_factor,
        "nodes": cluster.addresses,
        "leaders": {str(shard): node for shard, node in sorted(leaders.items())},
        "endpoints": endpoints,
    }
    nodes_are = format_count(len(definition.nodes), "node is", "nodes are")
    state = [
        f"{nodes_are} up in {cluster.layout.root}; every shard has a leader",
        *redundancy_text(definition.replication_factor),
    ]
    was_running = len(started) < len(definition.nodes)
    addresses = (folded_endpoints_text if was_running else endpoints_text)(definition.protocols, endpoints, unavailable)
    lines = [*state, *addresses] if terminal_width() is None else [*addresses, *state]  # A reader's eye ends below.
    output.report(document, "\n".join(lines))


def _check_settings_unchanged(
    cluster: LocalCluster, requested: dict[str, float | None], zones: list[str] | None
) -> None:
    """Raise InvalidArgument if an explicit option differs from the setting that the cluster was created with.

    An existing cluster keeps its settings, and ignoring the option silently would mislead the user.

    `requested` maps the names of the numeric options to their values, and `zones` is the value of --zones. None means
    that the option was not passed.
    """
    definition = cluster.settings
    stored = {
        "nodes": len(definition.nodes),
        "replicas": definition.replication_factor,
        "shards": definition.shards,
        "repair_after": definition.repair_after_s or DEFAULT.down_after_ms / 1000,
    }
    # For each option that differs, the stored value as text.
    conflicts = {name: f"{stored[name]:g}" for name, value in requested.items() if value not in (None, stored[name])}
    stored_zones = [entry.zone for entry in definition.nodes]
    if zones is not None:
        requested_zones = [zones[position % len(zones)] for position in range(len(stored_zones))]  # assigned in turn
        if requested_zones != stored_zones:
            conflicts["zones"] = ",".join(stored_zones) or "none"
    if conflicts:
        name, stored_value = next(iter(conflicts.items()))
        option = f"--{name.replace('_', '-')}"
        advice = {
            "nodes": ", or resize it with `tenfold node add` or `remove`",
            "replicas": ", or change it with `tenfold replicas`",
        }.get(name, "")
        raise invalid(name, f"the cluster in {cluster.layout.root} has {option} {stored_value}; omit {option}{advice}")


def _leader_progress() -> Callable[[int, int], None]:
    """Return a function that shows the progress of `wait_ready`."""
    last_reported = -1  # No count has been printed yet.

    def report_progress(leader_count: int, shard_count: int) -> None:
        """Print how many shards have a leader, if that number has changed."""
        nonlocal last_reported
        if leader_count != last_reported:
            last_reported = leader_count
            note(f"{leader_count} of {shard_count} shards have a leader (including the metadata shard)")

    return report_progress


@contextmanager
def _failing_on_timeout(cluster: LocalCluster, foreground: bool) -> Iterator[None]:
    """Fail the command on a timeout, and say which nodes are still running."""
    try:
        yield
    except TenfoldError as error:
        if error.code is not Code.DEADLINE_EXCEEDED:
            raise
        if foreground:
            fail(Exit.FAILED, f"{error.message}; the nodes were stopped")
        fail(Exit.FAILED, f"{error.message}; {_describe_running(cluster)}")


def _describe_running(cluster: LocalCluster) -> str:
    running = list(cluster.launcher.processes(cluster.nodes)) if cluster.layout.exists() else []
    if not running:
        return "no node is running; `tenfold logs` shows why they exited, unless the disk is full"
    if len(running) == len(cluster.nodes):
        return "the nodes are still running; stop them with `tenfold down`"
    return f"still running: {', '.join(running)}; stop the cluster with `tenfold down`"


@command(app)
async def down(
    cluster: LocalCluster,
    output: Output,
    purge: Annotated[bool, typer.Option("--purge", help="Also delete the cluster's data.")] = False,
) -> None:
    """Stop all nodes.

    The data is kept unless you pass --purge.
    """
    stopped = sorted(cluster.launcher.processes(cluster.nodes))
    killed = await cluster.down()
    warn_about_killed(killed)
    other_files = await cluster.purge() if purge else []
    document = {
        "dir": str(cluster.layout.root),
        "stopped": stopped,
        "killed": killed,
        "purged": purge,
        "other_files": other_files,  # --purge kept them, because they do not belong to the cluster
    }
    text = f"{format_count(len(stopped), 'node')} stopped"
    if purge:
        text += f", data deleted in {cluster.layout.root}"
    if other_files:
        text += f"; kept files that do not belong to the cluster: {', '.join(other_files)}"
    output.report(document, text)


@command(app)
async def status(
    cluster: ClusterHandle,
    output: Output,
    verbose: Annotated[
        bool,
        typer.Option("--verbose", help="Also show each endpoint, further columns, limits and blocked event loops."),
    ] = False,
) -> None:
    """Show the cluster's health, and each node's state, shards and resource use.

    The first line begins with healthy, degraded, unavailable or down. The exit code is 0 in each case.
    """
    from tenfold.client.cli.cluster.status_report import StatusReport

    report = await StatusReport.fetch(cluster)
    output.report(report.document, report.text(verbose=verbose))


@command(app)
async def env(cluster: ClusterHandle, output: Output) -> None:
    """Print the environment variables that point third-party clients at the cluster.

    Load them with `eval "$(tenfold env)"`. The output contains the cluster's secret. The nodes of a local cluster share
    each address, so it stays valid when a node fails. On several hosts, the addresses are those of one live node, and
    further variables name the CA file for TLS.
    """
    from tenfold.client.cli.cluster.status_view import unavailable_text
    from tenfold.cluster.local.local_cluster import LocalCluster

    if isinstance(cluster, LocalCluster) and not cluster.launcher.processes(cluster.nodes):
        raise TenfoldError(Code.UNREACHABLE, "no node is running; start the cluster with `tenfold up`")
    variables = cluster.env()
    endpoints, unavailable = cluster.endpoints()
    if cluster.forwarded_ports is not None and not endpoints:
        note(f"there are no variables for third-party clients: {cluster.forwarded_ports.limitation}")
    for line in unavailable_text(cluster.settings.protocols, unavailable):
        note(line)
    if not variables and not unavailable:
        note("no protocol is enabled; run `tenfold down`, then `tenfold up --protocols LIST`")
    if cluster.directory and not is_default_cluster(cluster.directory):
        note(f"tenfold's own commands do not read these variables; give them --dir {quote(str(cluster.directory))}")
    output.result(variables, "\n".join(f"export {name}={quote(value)}" for name, value in variables.items()))


@command(app)
async def ring(
    cluster: ClusterHandle,
    output: Output,
    positions: Annotated[
        bool,
        typer.Option("--positions", help="Show instead the nodes that follow each shard's start on the ring."),
    ] = False,
) -> None:
    """Show each shard's hash range, leader, replicas, lag and requests a second.

    Lag is counted in log entries, and requests for half a second. Redis and Memcached commands are not counted. In the
    list of replicas, +n4 is a learner that is catching up, -n4 is being removed, n4! is quarantined, [n4] is cut off
    by a network partition, and (n4) does not respond. Lines below the table say why a shard has no leader.
    """
    from tenfold.client.cli.cluster.outage_view import leaderless_text
    from tenfold.client.cli.cluster.shard_rates import measure_shard_rates
    from tenfold.client.cli.cluster.status_view import RING_COLUMNS, ring_documents, ring_row
    from tenfold.cluster.status_table import find_contact

    shard_map = await cluster.fetch_shard_map()  # The newest map that any node reports. It needs no quorum.
    if positions:
        from tenfold.client.cli.cluster.ring_positions import print_positions

        print_positions(shard_map, output)
        return
    statuses, rates = await measure_shard_rates(cluster)
    shards = ring_documents(shard_map, statuses, rates)
    rows = [ring_row(shard) for shard in shards]
    below = "\n".join(leaderless_text(shard_map, statuses, find_contact(statuses)))
    output.table({"epoch": shard_map.epoch, "shards": shards}, RING_COLUMNS, rows, below, optional=["hash range"])
