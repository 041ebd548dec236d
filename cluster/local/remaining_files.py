"""Decides whether a node that is being drained still has files that the other nodes need.

Only the node itself can count them. Its silence does not mean that they have moved, and removing it deletes them. A
dead node must be drainable all the same. So its last count stands until the other nodes have had time to audit their
objects, and the drain then waits only for objects that are unreadable without it.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from tenfold.cluster.formats.chunks import is_unreadable_without
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.node_address import member_addresses
from tenfold.proto.gen.meta_pb2 import ShardMap
from tenfold.proto.gen.node_pb2 import StatusReply

AUDITED_AFTER_S = 20.0
"""This is less than the time after which a drain counts as stuck."""


class Remainder(NamedTuple):
    """How many files a drain has to wait for, and why."""

    files: int
    obstacle: str


class RemainingFiles:
    """What is known about the files of the member `node` during one drain."""

    def __init__(self, node_client: NodeClient, node: str) -> None:
        self._node_client = node_client
        self._node = node
        self._last_count = 0
        self._silent_since: float | None = None

    async def ask_node(self, shard_map: ShardMap) -> StatusReply | None:
        """Return the node's status and remember its count, or return None if it does not answer."""
        address = member_addresses(shard_map).get(self._node)
        status = await self._node_client.status(address) if address else None
        if status is None or status.node != self._node:
            return None
        self._last_count = status.files
        self._silent_since = None
        return status

    async def count(self, shard_map: ShardMap) -> Remainder:
        """Return what is left. A protocol whose data other nodes still need, such as Postgres, counts as one file."""
        node = self._node
        addresses = member_addresses(shard_map)
        if addresses.pop(node, None) is None:  # It has been removed meanwhile.
            return Remainder(0, "")
        if (status := await self.ask_node(shard_map)) is not None:
            obstacle = f"the files of {node} have not been copied to other nodes yet"
            return Remainder(status.files + len(status.behind), obstacle)
        now = asyncio.get_running_loop().time()
        if self._silent_since is None:
            self._silent_since = now
        may_have_only_copies = shard_map.replication_factor == 1 or now - self._silent_since < AUDITED_AFTER_S
        advice = f"bring it back, or give them up with `tenfold node remove {node}`"
        if self._last_count and may_have_only_copies:
            return Remainder(self._last_count, f"{node} does not answer, and may have their only copies; {advice}")
        unreadable = sum(
            objects
            for reply in (await self._node_client.statuses(addresses)).values()
            for reason, objects in reply.degraded_objects.items()
            if is_unreadable_without(node, reason)
        )
        return Remainder(unreadable, f"{node} does not answer, and objects are unreadable without it; {advice}")
