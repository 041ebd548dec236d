"""Drain nodes, rebalance and change the replication factor through admin RPCs, without access to the processes.

The cluster runs the moves itself, so they continue if the caller stops waiting. The "driver" is the placement driver,
which runs them on the leader of the metadata shard.

The public method names are part of the released API of `LocalCluster`.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.admin import TIMEOUT_S as ADMIN_TIMEOUT_S
from tenfold.cluster.local.admin import AdminClient
from tenfold.cluster.local.moves import (
    MoveTracker,
    PlanCallback,
    ProgressCallback,
    describe_moves,
    describe_unresponsive,
    move_source,
)
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.remaining_files import RemainingFiles
from tenfold.cluster.membership.state import MemberState, state_of
from tenfold.cluster.node_address import member_addresses
from tenfold.cluster.ring.shard_map import is_changing, shards_on, staying_replicas
from tenfold.cluster.validation import require_in_range
from tenfold.proto.gen import meta_pb2, node_pb2

MAP_TIMEOUTS_S = (1.0, 8.0)
"""The first timeout is short, so that a hung node causes little delay. The second is for a busy host."""
STUCK_S = 30.0  # A drain or rebalance fails after this long without a move in progress.
POLL_S = 0.25


class _RemainingWork(NamedTuple):
    """The state of a drain or a rebalance at one poll."""

    replicas: int  # Replicas that still have to move.
    finished: int  # `finished` of `total` moves are reported as finished.
    total: int
    activity: str  # A description of the moves in progress.
    is_idle: bool  # No move is in progress.
    obstacle: str  # What blocks the moves, or "".
    files: int = 0  # Files that still have to be copied to other nodes.


class PlacementOperations:
    """The methods of a cluster handle that move replicas. `running_addresses` returns the nodes worth calling."""

    def __init__(self, node_client: NodeClient, running_addresses: Callable[[], Sequence[str]]) -> None:
        self._node_client = node_client
        self._running_addresses = running_addresses
        self._admin = AdminClient(node_client, running_addresses)

    def _check_node_name(self, node: str) -> None:
        """Raise InvalidArgument, listing the nodes, unless `node` is one of them. Subclasses implement this."""
        raise NotImplementedError

    async def fetch_shard_map(self) -> meta_pb2.ShardMap:
        """Fetch the shard map from the running nodes and return the newest one.

        Unlike `shard_map`, this never falls back on the initial map. Raises Unavailable if no node answers.
        """
        for timeout_s in MAP_TIMEOUTS_S:
            if maps := await self._node_client.shard_maps(self._running_addresses(), timeout_s):
                return max(maps, key=lambda shard_map: shard_map.epoch)
        raise TenfoldError(
            Code.UNAVAILABLE, "no node of the cluster responds; start the stopped nodes with `tenfold up`"
        )

    async def shard_map(self) -> meta_pb2.ShardMap:
        """Return the newest shard map that is known. A subclass may know one although no node answers."""
        return await self.fetch_shard_map()

    async def drain(
        self, node: str, progress: ProgressCallback | None = None, begin: PlanCallback | None = None
    ) -> int:
        """Move all replicas and blob data off `node`, which may be down. Return how many replicas it held.

        `begin` is called first with the planned moves. `progress` is called with the number finished, the total and
        a description. Raises Unavailable if the moves stall, and MAP_CHANGED if `keep` cancels the drain.

        It also raises Unavailable if `node` does not answer and may have the only copy of an object.
        """
        self._check_node_name(node)
        before = await self.shard_map()
        initial_count = len(shards_on(before, node))
        remaining_files = RemainingFiles(self._node_client, node)
        await remaining_files.ask_node(before)  # It may fall silent while its replicas move.
        epoch = (await self._admin.call("Drain", node_pb2.DrainRequest(node=node))).epoch
        if begin is not None:
            status = await self.driver_status()
            begin([move for move in (*status.moving, *status.waiting) if move_source(move) == node])

        async def poll() -> _RemainingWork:
            """Return the work that remains in the drain. Raises TenfoldError if the drain was cancelled."""
            status = await self.driver_status()
            shard_map = await self.shard_map()
            if shard_map.epoch >= epoch and not _is_leaving_or_removed(shard_map, node):
                raise TenfoldError(Code.MAP_CHANGED, f"{node} stays in the cluster: its drain was cancelled")
            replicas_left = len(shards_on(shard_map, node))
            total = max(initial_count, replicas_left)  # The node may turn out to hold more than it did at first.
            files, obstacle = (0, "") if replicas_left else await remaining_files.count(shard_map)
            activity = _describe_activity(status, shard_map)
            return _RemainingWork(
                replicas=replicas_left,
                finished=total - replicas_left,
                total=total,
                activity=activity,
                is_idle=not status.moving,
                obstacle=obstacle if files else status.stuck,
                files=files,
            )

        await self._wait_for_moves(poll, progress)
        return initial_count

    async def _remove_member(self, node: str) -> None:
        """Remove `node` from the shard map. Raises MEMBER_BUSY if it has replicas, or reports files.

        The metadata leader checks that too, but takes a node that is cut off or has a full disk for a dead one.
        """
        shard_map = await self.shard_map()
        if not shards_on(shard_map, node):
            status = await RemainingFiles(self._node_client, node).ask_node(shard_map)
            if status is not None and status.files:
                message = f"{status.files} files of {node} are still moving to other nodes; try again later"
                raise TenfoldError(Code.MEMBER_BUSY, message)
        await self._admin.call("Remove", node_pb2.RemoveRequest(node=node))

    async def keep(self, node: str) -> bool:
        """Cancel the drain of `node` and return whether it was draining.

        Replicas that have already moved do not return until a rebalance. Raises InvalidArgument if the node was
        removed.
        """
        self._check_node_name(node)
        leaving = _is_leaving_or_removed(await self.shard_map(), node)
        await self._admin.call("Drain", node_pb2.DrainRequest(node=node, undo=True))
        return leaving

    async def planned(self) -> node_pb2.RebalanceReply:
        """Return the moves that `rebalance` would make now, without making them."""
        reply: node_pb2.RebalanceReply = await self._admin.call("Rebalance", node_pb2.RebalanceRequest(dry_run=True))
        return reply

    async def rebalance(
        self, progress: ProgressCallback | None = None, begin: PlanCallback | None = None
    ) -> list[node_pb2.Move]:
        """Spread the replicas evenly over the nodes, wait until that is done, and return the moves that were made.

        `begin` is called first with the plan, which may change later. `progress` is called as in `drain`. Raises
        Unavailable if a move cannot be completed.
        """
        before = await self.shard_map()
        in_progress = [move for move in (await self.driver_status()).moving if move.to]
        reply: node_pb2.RebalanceReply = await self._admin.call("Rebalance", node_pb2.RebalanceRequest())
        tracker = MoveTracker(before, (*in_progress, *reply.moves))
        if begin is not None:
            begin(tracker.planned)

        async def poll() -> _RemainingWork:
            """Update the tracker of moves, and return the work that remains in the rebalance."""
            status = await self.driver_status()
            shard_map = await self.shard_map()
            moves_left = len(status.moving) + len(status.waiting)
            is_unfinished = status.rebalancing or shard_map.epoch < status.epoch
            # If the map and the status are from different epochs, a move could be counted twice or not at all.
            if shard_map.epoch == status.epoch or not moves_left:
                tracker.update(shard_map, (*status.waiting, *status.moving))
            if is_unfinished:
                # Keep waiting until the driver has ended the rebalance and the map shows it.
                moves_left = max(moves_left, 1)
            return _RemainingWork(
                replicas=moves_left,
                finished=tracker.finished_count,
                total=tracker.total_count,
                activity=_describe_activity(status, shard_map),
                is_idle=not status.moving,
                obstacle=status.stuck,
            )

        await self._wait_for_moves(poll, progress)
        return tracker.final_result(await self.shard_map())

    async def set_replicas(self, replicas: int, progress: ProgressCallback | None = None, *, wait: bool = True) -> None:
        """Change the replication factor and, with `wait`, return when the shards and blob files have that many copies.

        `progress` is called as in `drain`. Raises InvalidArgument if there are too few nodes, Unavailable if the moves
        stall, and MAP_CHANGED if another call changes the factor meanwhile.
        """
        before = await self.fetch_shard_map()
        require_in_range("replicas", replicas, 1, len(before.members))
        epoch = (await self._admin.call("SetReplicas", node_pb2.SetReplicasRequest(replicas=replicas))).epoch
        await self._record_replication_factor(replicas)
        total = _count_changes(before, replicas)

        async def poll() -> _RemainingWork:
            """Return the replicas and then the files that remain to be copied or removed."""
            status = await self.driver_status()
            shard_map = await self.fetch_shard_map()
            if shard_map.epoch >= epoch and shard_map.replication_factor != replicas:
                raise TenfoldError(Code.MAP_CHANGED, f"the replication factor is now {shard_map.replication_factor}")
            changes = _count_changes(shard_map, replicas)
            files = 0 if changes else await self._count_missing_files(shard_map)
            return _RemainingWork(
                replicas=changes,
                finished=total - changes,
                total=total,
                activity=_describe_activity(status, shard_map),
                is_idle=not status.moving,
                obstacle="waiting for every node to confirm its blob files" if files else status.stuck,
                files=files,
            )

        if wait:
            await self._wait_for_moves(poll, progress)

    async def _record_replication_factor(self, replicas: int) -> None:
        """Store the new factor, in a subclass that keeps a copy of the cluster's settings."""

    async def _count_missing_files(self, shard_map: meta_pb2.ShardMap) -> int:
        """Count the blob files that holders of data have yet to fetch. One that is silent or behind counts as one."""
        holders = {replica.node for shard in shard_map.shards[1:] for replica in shard.replicas}
        addresses = [address for node, address in member_addresses(shard_map).items() if node in holders]
        replies = await asyncio.gather(*map(self._node_client.status, addresses))
        return sum(reply.missing_files if reply and reply.epoch >= shard_map.epoch else 1 for reply in replies)

    async def driver_status(self, timeout_s: float = ADMIN_TIMEOUT_S) -> node_pb2.DriverStatusReply:
        """Return the replica moves that are in progress or pending, as reported by the leader of the metadata shard.

        Raises DeadlineExceeded if that shard has no leader within `timeout_s` seconds.
        """
        reply: node_pb2.DriverStatusReply = await self._admin.call(
            "DriverStatus", node_pb2.DriverStatusRequest(), timeout_s
        )
        return reply

    async def _wait_for_moves(
        self, poll: Callable[[], Awaitable[_RemainingWork]], progress: ProgressCallback | None
    ) -> None:
        """Poll until no work remains.

        Raises Unavailable if for STUCK_S seconds no move is in progress and the remaining work does not shrink.
        """
        loop = asyncio.get_running_loop()
        last_remaining = (sys.maxsize, 0)  # (replicas, files). The first poll always counts as progress.
        last_progress_at = loop.time()
        finished = 0
        while True:
            work = await poll()
            # A failing member adds work, but reported progress must not go backwards.
            finished = max(finished, work.finished)
            if progress is not None and work.total:
                progress(finished, max(finished, work.total), work.activity or work.obstacle)
            if not (work.replicas or work.files):
                return
            remaining = (work.replicas, work.files)
            if remaining < last_remaining or not work.is_idle:
                last_progress_at = loop.time()
            elif loop.time() - last_progress_at > STUCK_S:
                reason = work.obstacle or "nothing moves"
                amount = f"{work.replicas} replicas" if work.replicas else f"{work.files} files"
                raise TenfoldError(Code.UNAVAILABLE, f"{amount} are left to move: {reason}")
            last_remaining = remaining
            await asyncio.sleep(POLL_S)


def _count_changes(shard_map: meta_pb2.ShardMap, replicas: int) -> int:
    """Return how many membership changes must still finish until every data shard has `replicas` voters."""
    return sum(abs(len(staying_replicas(shard)) - replicas) + is_changing(shard) for shard in shard_map.shards[1:])


def _is_leaving_or_removed(shard_map: meta_pb2.ShardMap, node: str) -> bool:
    """Return whether `node` is draining or is no longer a member."""
    states = {member.node: state_of(member) for member in shard_map.members}
    return states.get(node, MemberState.LEAVING) is MemberState.LEAVING


def _describe_activity(status: node_pb2.DriverStatusReply, shard_map: meta_pb2.ShardMap) -> str:
    """Describe the moves in progress and the unresponsive nodes that are involved in a move."""
    unresponsive = describe_unresponsive(shard_map, (*status.moving, *status.waiting))
    return "; ".join(filter(None, (describe_moves(status.moving), unresponsive)))
