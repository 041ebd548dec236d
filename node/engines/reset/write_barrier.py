"""Keeps a node from acknowledging writes that an overdue reset would delete.

A reset that has begun cannot be undone, so the cluster finishes it as soon as it can, even days later. It is *overdue*
once it has been unfinished for `RESET_OVERDUE_S`, or if it is unfinished when a node starts. Its caller may be gone by
then, and users may take the cluster for usable. A shard therefore refuses writes until it has completed the reset's
last pass, and Postgres's clients wait for the end of the reset. That includes what the node proposes itself, as it does
for Kafka's clients, unless the proposal is marked as `needed_by_reset`.

A reset that ends in time meets no barrier. It deletes the writes that race with it, instead of making their clients
repeat them afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

import structlog

from tenfold.cluster.local.reset import RESET_OVERDUE_S
from tenfold.cluster.types import META_SHARD
from tenfold.node.engines.host import HostNode
from tenfold.node.engines.reset.shards import KEPT_KEY_PREFIXES
from tenfold.node.replication.hook import ReplicaHook
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.wipe import RESET_SERVICE, has_completed
from tenfold.node.replication.tickets import Proposal
from tenfold.proto.gen.reset_pb2 import WipeMark

REFUSAL = "an unfinished reset would delete this write (see `tenfold status`)"

log = structlog.get_logger("reset")


class WriteBarrier:
    """The barrier of one node. `is_wiping` returns whether a pass is running in a shard."""

    _node: HostNode

    def __init__(self, is_wiping: Callable[[int], bool]) -> None:
        self.lifted: asyncio.Future[None] | None = None
        """None while no reset is overdue. Otherwise it is resolved when that reset has finished."""
        self._is_wiping = is_wiping
        self._hooks: dict[Replica, ReplicaHook] = {}
        self._last_pass = WipeMark(final=True)

    def start(self, node: HostNode) -> None:
        """Attach the barrier to a node that has just started, and raise it if a reset is unfinished."""
        self._node = node
        self._last_pass.cluster_id = node.map.current.cluster_id
        node.shards.on_opened.append(self._guard)
        self.note_overdue(node.map.current.resets_begun)

    async def run(self) -> None:
        """Raise the barrier whenever the shard map shows an overdue reset, and lift it afterwards, forever."""
        node = self._node
        while True:
            begun = node.map.current.resets_begun
            if self.lifted is not None:
                self.note_overdue(begun)  # The command may have been repeated.
                await self._wait_for_change()
            elif begun > node.map.current.resets_finished:
                with suppress(TimeoutError):
                    async with asyncio.timeout(RESET_OVERDUE_S):
                        while node.map.current.resets_finished < begun:
                            await node.map.changed()
                self.note_overdue(begun)
            else:
                await self._wait_for_change()

    async def _wait_for_change(self) -> None:
        """Wait for the next shard map, and lift the barrier if that shows the end of the reset."""
        if self.lifted is None or self._node.map.current.resets_finished < self._last_pass.reset:
            await self._node.map.changed()
        if self.lifted is not None and self._node.map.current.resets_finished >= self._last_pass.reset:
            self.lifted.set_result(None)
            self.lifted = None
            while self._hooks:
                replica, hook = self._hooks.popitem()
                replica.hooks.remove(hook)

    def note_overdue(self, reset: int) -> None:
        """Raise the barrier for the reset with this number, unless it has finished."""
        if reset <= max(self._last_pass.reset, self._node.map.current.resets_finished):
            return
        log.warning("a reset is overdue; refusing the writes that it would delete", reset=reset)
        self._last_pass.reset = reset
        if self.lifted is None:
            self.lifted = asyncio.get_running_loop().create_future()
            for replica in self._node.shards.replicas.values():
                self._guard(replica)

    def _guard(self, replica: Replica) -> None:
        if self.lifted is not None and replica.shard != META_SHARD:
            self._hooks[replica] = _ShardBarrier(replica, self._last_pass, self._is_wiping)
            replica.hooks.insert(0, self._hooks[replica])  # The other hooks must queue nothing for a refused write.


class _ShardBarrier(ReplicaHook):
    """Refuses the writes of one shard until it has completed `last_pass`."""

    def __init__(self, replica: Replica, last_pass: WipeMark, is_wiping: Callable[[int], bool]) -> None:
        self._replica = replica
        self._last_pass = last_pass
        self._is_wiping = is_wiping

    def prepare_for(self, proposal: Proposal) -> str:
        if proposal.request.open_session:  # Sessions outlast a reset.
            return ""
        # Postgres must elect a primary, or it cannot be emptied.
        if proposal.writes and all(key.startswith(KEPT_KEY_PREFIXES) for key in proposal.writes):
            return ""
        if proposal.needed_by_reset and self._is_wiping(self._replica.shard):
            return ""
        return "" if has_completed(self._last_pass, self._replica.state.view(RESET_SERVICE)) else REFUSAL
