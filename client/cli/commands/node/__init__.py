"""`tenfold node`: add, drain and remove nodes.

Draining a node moves all of its shard replicas to other nodes. The shard map records the members of the cluster and the
nodes that hold each shard's replicas.

`@command` supplies the `cluster` and `output` arguments, and uses the docstring as the help text. A command that takes
a `LocalCluster` works only on a cluster whose nodes run on this host. `interrupted` is the message printed on Ctrl-C.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from tenfold.client.cli.cluster.options import parse_zones
from tenfold.client.cli.cluster.rebalance import rebalance_with_progress, show_moves, warn_about_objects
from tenfold.client.cli.command import DEFAULT_DIRECTORY, Dir, command
from tenfold.client.cli.lookup import report_location
from tenfold.client.cli.output import Exit, Output, error_name, fail, note
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.errors import Code, TenfoldError, invalid
from tenfold.cluster.formats.counts import format_count

if TYPE_CHECKING:
    from tenfold.cluster.blobs.report import BlobReport
    from tenfold.cluster.handle import ClusterHandle
    from tenfold.cluster.local.local_cluster import LocalCluster
    from tenfold.cluster.local.remaining_files import ReportCallback
    from tenfold.proto.gen import meta_pb2, node_pb2

MOVES_INTERRUPTED = "interrupted; the moves continue in the background, see `tenfold status`"
ADD_INTERRUPTED = "interrupted; removing nodes that have not joined; moves in progress continue, see `tenfold status`"

app = typer.Typer()

Name = Annotated[str, typer.Argument(metavar="NODE", help="The name of the node, as shown by `tenfold status`.")]
AllowLoss = Annotated[
    bool, typer.Option("--allow-loss", help="Proceed even if objects cannot be read without the node, and name them.")
]


@command(app, interrupted=ADD_INTERRUPTED)
async def add(
    cluster: LocalCluster,
    output: Output,
    count: Annotated[int, typer.Option(help="Add this many nodes.", min=1)] = 1,
    zones: Annotated[
        str | None,
        typer.Option("--zone", help="Put the nodes in this zone. Several comma-separated zones are assigned in turn."),
    ] = None,
    no_rebalance: Annotated[
        bool, typer.Option("--no-rebalance", help="Do not move replicas. Run `tenfold rebalance` later.")
    ] = False,
) -> None:
    """Add nodes to the cluster and move replicas to them."""
    from tenfold.client.cli.cluster.status_view import redundancy_text
    from tenfold.cluster.local.move_waiter import announced_if_slow

    present = {cluster.settings.entry(node).zone for node in cluster.nodes}
    if not parse_zones(zones) and all(present):
        raise invalid(
            "--zone", f"is needed, because every node has a zone; name {', '.join(sorted(present))} or a new one"
        )
    with announced_if_slow(note, "waiting for the cluster to admit the new nodes"):
        added = await cluster.add(count, parse_zones(zones))
    note(f"{', '.join(added)} joined")
    moved: int | None = None
    outcome = "run `tenfold rebalance` to move replicas there"
    if not no_rebalance:
        moved = len(await rebalance_with_progress(cluster))
        outcome = f"{format_count(moved, 'replica')} moved"
        _fail_if_down(await cluster.shard_map(), added)
    entries = [cluster.settings.entry(node) for node in added]
    nodes = [{"node": entry.node, "zone": entry.zone, "address": cluster.addresses[entry.node]} for entry in entries]
    warnings = redundancy_text(cluster.settings.replication_factor)
    output.report({"added": nodes, "moved": moved}, "\n".join([f"added {', '.join(added)}; {outcome}", *warnings]))


def _fail_if_down(shard_map: meta_pb2.ShardMap, added: list[str]) -> None:
    """Fail if a new node is down. The rebalance does not notice a node that died before any move was planned."""
    from tenfold.client.cli.cluster.status_view import member_states

    states = member_states(shard_map)
    if dead := [node for node in added if states.get(node) == "down"]:
        fail(Exit.FAILED, f"{', '.join(dead)} joined, but {'is' if len(dead) == 1 else 'are'} now down")


@command(app, interrupted=MOVES_INTERRUPTED + "; cancel with `tenfold node drain {node} --undo`")
async def drain(
    cluster: ClusterHandle,
    output: Output,
    node: Name,
    undo: Annotated[
        bool,
        typer.Option(
            "--undo", help="Cancel the drain. Replicas that have already moved return only with `tenfold rebalance`."
        ),
    ] = False,
    allow_loss: AllowLoss = False,
) -> None:
    """Move all replicas and blob files off a node.

    The node may be down. It stays a member until you run `tenfold node remove`. The command fails, and names the
    objects, if some cannot be read without the node.
    """
    if undo:
        if allow_loss:
            raise typer.BadParameter("cannot be combined with --undo", param_hint="--allow-loss")
        was_leaving = await cluster.keep(node)  # Cancel the drain.
        output.report(
            {"node": node, "was_leaving": was_leaving},
            f"cancelled the drain of {node}" if was_leaving else f"{node} was not being drained",
        )
        return
    reports: list[BlobReport] = []
    moved = await _drain_with_progress(cluster, node, allow_loss, reports.append)
    for report in reports:
        warn_about_objects(report)
    text = f"drained {node}; {format_count(moved, 'replica')} moved"
    output.report({"drained": node, "moved": moved, **_losses_document(reports)}, text)


def _losses_document(reports: list[BlobReport]) -> JsonObject:
    """Return the JSON fields that say what a command has given up."""
    return {
        "lost_objects": [name.document() for report in reports for name in sorted(report.lost)],
        "unreadable_shards": [shard for report in reports for shard in report.unreadable_shards],
    }


async def _drain_with_progress(cluster: ClusterHandle, node: str, allow_loss: bool, on_report: ReportCallback) -> int:
    """Drain a node while showing the plan and then a progress bar. Return the number of replicas moved."""
    from tenfold.client.cli.cluster.status_view import zones_text
    from tenfold.client.cli.progress import Progress

    has_begun = False

    def begin(moves: Sequence[node_pb2.Move]) -> None:
        nonlocal has_begun
        has_begun = True
        show_moves(moves)

    try:
        with Progress(f"drain {node}") as progress:
            moved = await cluster.drain(
                node,
                progress.update_moves,
                begin,
                allow_loss=allow_loss,
                on_report=on_report,
                on_wait=progress.update_wait,
            )
    except TenfoldError as error:
        if error.code is Code.UNAVAILABLE and has_begun:
            note(f"to cancel the drain, run `tenfold node drain {node} --undo`")
        raise
    for line in zones_text(await cluster.shard_map()):
        note(line)
    return moved


@command(app, interrupted=MOVES_INTERRUPTED)
async def remove(
    cluster: ClusterHandle,
    output: Output,
    node: Name,
    drain: Annotated[bool, typer.Option("--drain", help="Drain the node first.")] = False,
    directory: Dir = DEFAULT_DIRECTORY,
    allow_loss: AllowLoss = False,
) -> None:
    """Remove a drained node from the cluster and delete its data.

    The node's name is never reused. The replicas of a dead node are rebuilt on other nodes after the delay set by
    `tenfold up --repair-after`. Pass --drain to rebuild them now. On several hosts, the node is stopped and its
    directory stays.

    The command fails, and names the objects, if some cannot be read without the node.
    """
    from tenfold.cluster.local.move_waiter import announced_if_slow

    report_location(directory)
    reports: list[BlobReport] = []

    def on_report(report: BlobReport) -> None:
        warn_about_objects(report)
        reports.append(report)

    moved = 0
    try:
        # After an interrupted removal or addition, the node has a directory but is not a member.
        if drain and any(member.node == node for member in (await cluster.fetch_shard_map()).members):
            moved = await _drain_with_progress(cluster, node, allow_loss, lambda _: None)  # The removal reports.
        with announced_if_slow(note, f"checking that no object needs {node}, and then stopping it"):
            await cluster.remove(node, allow_loss=allow_loss, on_report=on_report)
    except TenfoldError as error:
        if error.code is not Code.MEMBER_BUSY:
            raise
        advice = "" if drain else f"; run `tenfold node remove {node} --drain` to move its replicas first"
        fail(Exit.FAILED, f"{error_name(error.code)}: {error.message}{advice}")
    data_outcome = " and deleted its data" if cluster.is_local else "; delete its directory on its host"
    output.report({"removed": node, "moved": moved, **_losses_document(reports)}, f"removed {node}{data_outcome}")


@command(app, "list")
async def list_members(cluster: ClusterHandle, output: Output) -> None:
    """List the cluster's members with their state and number of replicas."""
    from tenfold.client.cli.cluster.status_view import member_states
    from tenfold.cluster.ring.shard_map import shards_on

    shard_map = await cluster.fetch_shard_map()  # The newest map that any node reports. It needs no quorum.
    states = member_states(shard_map)
    members: list[JsonObject] = [
        {
            "node": member.node,
            "zone": member.zone,
            "address": member.address,
            "state": states[member.node],
            "replicas": shards_on(shard_map, member.node),
        }
        for member in shard_map.members
    ]
    document = {"epoch": shard_map.epoch, "members": members, "removed": list(shard_map.removed)}
    rows = [
        [member["node"], member["zone"] or "-", member["address"], member["state"], len(member["replicas"])]
        for member in members
    ]
    footer = f"removed: {', '.join(shard_map.removed)}" if shard_map.removed else ""
    output.table(document, ("node", "zone", "address", "state", "replicas"), rows, footer)
