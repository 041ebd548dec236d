"""Add and remove the nodes of a local cluster, by combining launcher actions with admin RPCs.

A node gets its directory before the cluster learns of it, and loses it only after the cluster has removed it. An
interrupted operation can therefore be completed by repeating it.

The inherited `driver_status` is used here to wait for the leader of the metadata shard.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from tenfold.cluster.blobs.report import StoppedFiles
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.local.launcher import Launcher, poll_until
from tenfold.cluster.local.move_waiter import POLL_S
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.placement import PlacementOperations
from tenfold.cluster.local.remaining_files import ReportCallback
from tenfold.cluster.local.stopped_files import FilesOfStoppedNode
from tenfold.proto.gen import meta_pb2

JOIN_TIMEOUT_S = 60.0
LEADER_TIMEOUT_S = 10.0
ROLLBACK_TIMEOUT_S = 10.0


class MemberOperations(PlacementOperations):
    """The methods of `LocalCluster` that add and remove nodes."""

    def __init__(self, launcher: Launcher, node_client: NodeClient) -> None:
        super().__init__(node_client, launcher.running_addresses)
        self.launcher = launcher

    def _check_node_name(self, node: str) -> None:
        self.launcher.cluster_file.entry(node)

    def _find_stopped_files(self) -> StoppedFiles:
        nodes = self.launcher.cluster_file.names
        running = self.launcher.processes(nodes)
        return {node: FilesOfStoppedNode(self.launcher.layout, node) for node in nodes if node not in running}

    async def shard_map(self) -> meta_pb2.ShardMap:
        """Return the newest shard map that a running node knows, or the initial map if no node answers."""
        with suppress(TenfoldError):
            return await self.fetch_shard_map()
        return self.launcher.cluster_file.first_map()

    async def _record_replication_factor(self, replicas: int) -> None:
        await self.launcher.record_replication_factor(replicas)

    async def add(self, count: int = 1, zones: Sequence[str] = (), timeout_s: float = JOIN_TIMEOUT_S) -> list[str]:
        """Start `count` new nodes, wait until they have joined the cluster, and return their names.

        `zones` are assigned round-robin. New nodes hold no replicas until `rebalance` is called. Nodes from an
        interrupted earlier call that never joined are reused. Cancelling the call removes the new nodes again.

        If the cluster is not available, this raises Unavailable or DeadlineExceeded and starts nothing. It also raises
        DeadlineExceeded if the nodes have not joined after `timeout_s` seconds; they then keep trying.
        """
        try:
            await self.driver_status(LEADER_TIMEOUT_S)
        except TenfoldError as error:
            if error.code is not Code.DEADLINE_EXCEEDED:
                raise
            problem = f"no node was added, because the metadata shard had no leader for {LEADER_TIMEOUT_S:g} s"
            raise TenfoldError(error.code, f"{problem}; `tenfold status` says why") from error
        shard_map = await self.fetch_shard_map()
        used_names = {member.node for member in shard_map.members} | set(shard_map.removed)
        added = await self.launcher.enlist(count, zones, used_names)  # Allocates names, ports and directories.

        async def have_joined() -> bool:
            states = {member.node: member.state for member in (await self.shard_map()).members}
            return all(states.get(node, meta_pb2.Member.JOINING) != meta_pb2.Member.JOINING for node in added)

        timeout_message = (
            f"{', '.join(added)} did not join within {timeout_s:g} s and will keep trying; check `tenfold status`"
        )
        try:
            await self.launcher.start(added)
            await poll_until(have_joined, timeout_s, timeout_message, POLL_S)
        except asyncio.CancelledError:
            await self._roll_back_add(added)
            raise
        return added

    async def _roll_back_add(self, added: Sequence[str]) -> None:
        """Try to remove the nodes of a cancelled `add`, for at most ROLLBACK_TIMEOUT_S.

        Nodes that are not members are stopped first, so that they cannot join meanwhile. If no node answers, the
        initial map stands in, so all new nodes are stopped. A node keeps its directory and its entry in cluster.json if
        the cluster does not respond or has placed replicas on it. The next `add` reuses the nodes that never joined.
        """
        members = {member.node for member in (await self.shard_map()).members}
        await self.launcher.stop([node for node in added if node not in members])
        with suppress(TimeoutError):
            async with asyncio.timeout(ROLLBACK_TIMEOUT_S):
                for node in added:
                    with suppress(TenfoldError):
                        await self.remove(node)

    async def remove(self, node: str, *, allow_loss: bool = False, on_report: ReportCallback | None = None) -> None:
        """Remove `node` from the cluster, stop it and delete its data.

        Call `drain` first: this fails with the code MEMBER_BUSY while the node holds replicas.

        Raises Unavailable, and names the objects, if some cannot be read without the node. With `allow_loss`, it gives
        them up, and also the files that a running node has yet to hand over. Losses go to `on_report` or to the log,
        as in `drain`.
        """
        already_removed = any(entry.node == node for entry in self.launcher.cluster_file.removed)
        if not already_removed:
            self._check_node_name(node)
            await self._remove_from_map(node, allow_loss, on_report)
        await self.launcher.dismiss(node)  # Stops the process and deletes its directory.

    async def _remove_from_map(self, node: str, allow_loss: bool, on_report: ReportCallback | None) -> None:
        """Remove `node` from the shard map. A node that has not joined yet is stopped, so that it cannot join later."""
        try:
            await self._remove_member(node, allow_loss=allow_loss, on_report=on_report)
        except TenfoldError as error:
            if error.code is not Code.INVALID_ARGUMENT or await self._is_member(node):
                raise
            await self.launcher.stop([node])
            if await self._is_member(node):  # It joined just before it stopped.
                await self._remove_member(node, allow_loss=allow_loss, on_report=on_report)

    async def _is_member(self, node: str) -> bool:
        """Wait for the metadata leader, then return whether `node` is a member in the newest map."""
        await self.driver_status()
        return node in {member.node for member in (await self.fetch_shard_map()).members}
