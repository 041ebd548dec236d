"""The clock of a node's bound databases. An expiry deletes a key from the store, so it cannot rest on the wall clock.

The clock shows Unix time, for commands such as EXPIREAT, but counts monotonic time at the cluster's pace, as shard time
does. When it has to be set, the expiry times of keys move with it, so that each key keeps the time that it has left.
Those of a hash's fields are stored as dates, and follow cluster time.
"""

from tenfold.node.transport.cluster_clock import ClusterClock

TOLERANCE_MS = 250
"""Clocks that differ by no more than this agree."""


class BoundClock:
    """Starts at the node's wall-clock time. Only `synchronize` makes it jump."""

    def __init__(self, cluster: ClusterClock) -> None:
        self._cluster = cluster
        self._anchor: tuple[float, float, float] = cluster.wall_ms(), cluster.monotonic(), 1.0
        """A time of this clock, the monotonic time then, and the pace since. One value, because threads read it."""

    def now_ms(self) -> int:
        time_ms, since_s, pace = self._anchor
        return int(time_ms + (self._cluster.monotonic() - since_s) * 1000 * pace)

    def synchronize(self) -> int:
        """Follow cluster time, and return by how many milliseconds that has set the clock forward.

        The node's own clock is more precise than its readings of others, so it counts if it agrees with them.
        """
        now_s, now_ms, wall_ms = self._cluster.monotonic(), self.now_ms(), self._cluster.wall_ms()
        cluster_ms = self._cluster.earliest_ms() or now_ms
        target_ms = wall_ms if abs(wall_ms - cluster_ms) <= TOLERANCE_MS else cluster_ms
        step_ms = target_ms - now_ms if abs(target_ms - now_ms) > TOLERANCE_MS else 0
        pace = self._cluster.pace(now_s)
        time_ms, since_s, old_pace = self._anchor
        if step_ms or pace != old_pace:
            self._anchor = time_ms + (now_s - since_s) * 1000 * old_pace + step_ms, now_s, pace
        return step_ms
