"""A Unix time that is cheap to read, and that one wrong wall clock cannot move. The cache expires keys by it.

The clock counts monotonic time at the cluster's pace, as shard time does. It is set only when it lies outside the range
that cluster time allows (cluster_clock.py), so a tie leaves it alone.

A clock that starts during a tie has no earlier agreement to rely on. It then shows the earlier time, and its *doubt* is
the distance to the later one. A TTL that is stored as a date must start after the doubt, so that it never ends early.
"""

from tenfold.cluster.ports import PreciseClock
from tenfold.node.transport.cluster_clock import ClusterClock

TOLERANCE_MS = 250
"""Clocks that differ by no more than this agree."""
HEARTBEAT_DELAY_MS_MAX = 2000
"""A delayed heartbeat looks like a clock that is behind, so the node's wall clock may lead its peers by this much."""
WITNESS_WAIT_S = 5.0
"""How long a new clock waits for the first reading of a peer."""
NS_PER_MS = 1_000_000


class SteadyClock:
    """A `PreciseClock` that starts at the node's wall-clock time. Only `synchronize` makes it jump."""

    def __init__(self, own: PreciseClock, cluster: ClusterClock) -> None:
        self.monotonic = own.monotonic
        self.doubt_ms = 0
        self._own = own
        self._cluster = cluster
        self._has_synchronized = False
        self._started_s = own.monotonic()
        self._anchor = own.wall_ns() / NS_PER_MS, self._started_s, 1.0
        """A time of this clock in ms, the monotonic time then, and the pace since. Threads read it as one value."""

    def wall_ms(self) -> int:
        time_ms, since_s, pace = self._anchor
        return int(time_ms + (self.monotonic() - since_s) * 1000 * pace)

    def wall_ns(self) -> int:
        return int(self._time_at_ms(self.monotonic()) * NS_PER_MS)

    @property
    def awaits_witness(self) -> bool:
        """Whether the clock is new, and no other node has checked it yet."""
        return not self._has_synchronized and self.monotonic() < self._started_s + WITNESS_WAIT_S

    def synchronize(self) -> int:
        """Follow cluster time, and return by how many milliseconds that has made the clock jump forward.

        The node's wall clock is more precise than its readings of others, so it counts if it agrees with them.
        Following its small corrections is no jump.
        """
        now_s, own_ms = self.monotonic(), self._own.wall_ns() / NS_PER_MS
        now_ms = target_ms = self._time_at_ms(now_s)
        if earliest_ms := self._cluster.earliest_ms():
            latest_ms = self._cluster.latest_ms()
            limit_ms = latest_ms if self._has_synchronized else earliest_ms
            lead_ms_max = HEARTBEAT_DELAY_MS_MAX if abs(now_ms - own_ms) <= TOLERANCE_MS else TOLERANCE_MS
            if now_ms < earliest_ms - TOLERANCE_MS:
                target_ms = earliest_ms
            elif now_ms > limit_ms + lead_ms_max:
                target_ms = limit_ms
            if self.doubt_ms or not self._has_synchronized:
                self._narrow_doubt(target_ms, latest_ms, step_ms=target_ms - now_ms)
            self._has_synchronized = True
        has_jumped = target_ms != now_ms
        pace = self._cluster.pace(now_s)
        if pace == 1 and abs(own_ms - target_ms) <= TOLERANCE_MS:
            target_ms = own_ms
        self._anchor = target_ms, now_s, pace
        return round(target_ms - now_ms) if has_jumped else 0

    def _narrow_doubt(self, now_ms: float, latest_ms: int, step_ms: float) -> None:
        doubt_ms = latest_ms - now_ms
        if self._has_synchronized:
            doubt_ms = min(doubt_ms, self.doubt_ms - step_ms)
        self.doubt_ms = round(doubt_ms) if doubt_ms > TOLERANCE_MS else 0

    def _time_at_ms(self, now_s: float) -> float:
        time_ms, since_s, pace = self._anchor
        return time_ms + (now_s - since_s) * 1000 * pace
