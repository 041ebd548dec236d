"""Rare heartbeats between the nodes of a large cluster that share no shard.

Two nodes are *distant* if they have no replicas of the same shard. No election depends on their heartbeats, yet these
would be most of an idle cluster's work. A node therefore pauses between its heartbeats to a distant peer, and announces
the pause in each of them.

Two kinds of peers are never distant. One is the first node of the metadata shard, which usually leads it, and so
watches all members and announces new maps. The others are a node's two neighbours in the list of members, so that a
node without replicas still hears someone if that first node fails.

During an announced pause, the receiver counts the sender as heard whenever it hears any peer. So it notices its own
isolation as fast as ever, and also a broken connection. Only a distant peer that hangs is noticed later, by that pause.
"""

from __future__ import annotations

from tenfold.cluster.scale import is_large
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import meta_pb2

FEATURE_HEARTBEAT_PAUSES = "pauses between heartbeats"
"""Feature flag: the node understands `Frame.heartbeat_pause_ms`."""
PAUSE_PER_PEER_MS = 100
"""The pause grows with the cluster, so that a node sends at most ten such heartbeats a second."""


def find_distant_peers(shard_map: meta_pb2.ShardMap, node: str) -> set[str]:
    """Return the members that are distant from `node`. A small cluster has none."""
    members = [member.node for member in shard_map.members]
    if node not in members or not is_large(len(members) - 1):
        return set()
    first_of_meta = shard_map.shards[META_SHARD].replicas[0].node
    if node == first_of_meta:
        return set()
    position = members.index(node)
    distant = set(members) - {node, first_of_meta, members[position - 1], members[(position + 1) % len(members)]}
    for row in shard_map.shards:
        holders = {replica.node for replica in row.replicas}
        if node in holders:
            distant -= holders
    return distant


class Contacts:
    """When each peer was last heard. Times are in monotonic seconds."""

    def __init__(self) -> None:
        self._heard_at: dict[str, float] = {}
        self._pause_ends_at: dict[str, float] = {}
        self._any_heard_at = float("-inf")

    def record(self, node: str, now: float) -> None:
        self._heard_at[node] = self._any_heard_at = now

    def record_pause(self, node: str, pause_ms: int) -> None:
        """Record that the peer pauses after the frame that was recorded last. 0 ends a pause."""
        if pause_ms:
            self._pause_ends_at[node] = self._heard_at[node] + pause_ms / 1000
        else:
            self._pause_ends_at.pop(node, None)

    def forget(self, node: str) -> None:
        self._heard_at.pop(node, None)
        self._pause_ends_at.pop(node, None)

    def last_at(self, node: str) -> float:
        """Return when the peer last counted as heard, or minus infinity if it never did."""
        heard_at = self._heard_at.get(node, float("-inf"))
        pause_ends_at = self._pause_ends_at.get(node)
        return heard_at if pause_ends_at is None else max(heard_at, min(pause_ends_at, self._any_heard_at))
