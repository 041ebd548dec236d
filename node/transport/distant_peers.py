"""Rare heartbeats between the nodes of a large cluster that do not depend on each other.

Two nodes are *close* while one leads a shard that the other follows, and otherwise *distant*. No election depends on
the heartbeats of distant nodes, yet these would be most of an idle cluster's work. A node therefore pauses between its
heartbeats to a distant peer, and announces the pause in each of them. Each link has a random phase, so that a node
without close peers still hears one of the others every tenth of a second on average.

During an announced pause, the receiver counts the sender as heard whenever it hears any peer. So it notices its own
isolation as fast as ever, and also a broken connection. Only a distant peer that hangs is noticed later, by that pause.
"""

from __future__ import annotations

FEATURE_HEARTBEAT_PAUSES = "pauses between heartbeats"
"""Feature flag: the node understands `Frame.heartbeat_pause_ms`."""
PAUSE_PER_PEER_MS = 100
"""The pause grows with the cluster, so that a node sends at most ten such heartbeats a second."""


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
