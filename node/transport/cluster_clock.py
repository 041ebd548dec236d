"""The time on which the nodes agree, so that one wrong clock cannot make data expire.

Every heartbeat carries its sender's wall clock. The *witnesses* are this node and the peers that it has heard recently.
*Cluster time* is the median of their clocks, which a minority cannot move outside the range of the correct ones.
An even number of witnesses has two medians.
An age starts at the later one and is judged by the earlier one.

The same readings show whether this node's clock runs too fast. Its *pace* is the factor that corrects that.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from statistics import median_high, median_low

from tenfold.cluster.ports import Clock

WITNESS_S = 15.0
"""How long a peer's reading counts. Heartbeats come often enough even for a clock that is ten times too fast."""
SAMPLE_S_MIN = 0.1
"""The shortest interval over which a rate is measured."""
TOLERATED_PACE = 0.8
"""A smaller difference of rates is not corrected, because varying delays of heartbeats look the same."""
PACE_MIN = 0.01


@dataclass(slots=True)
class _Reading:
    """A peer's wall clock, and this node's monotonic time when it arrived."""

    wall_ms: int
    arrived_s: float
    rates: tuple[float, float] = (1.0, 1.0)
    """The peer's seconds per local second in the last two intervals. A delay or a jump lowers only one of them."""


class ClusterClock:
    """A node's own `Clock`, together with cluster time. `has_peers` returns whether the cluster has other members."""

    def __init__(self, clock: Clock, has_peers: Callable[[], bool]) -> None:
        self.monotonic = clock.monotonic
        self.wall_ms = clock.wall_ms
        self._has_peers = has_peers
        self._readings: dict[str, _Reading] = {}
        self._pace = 1.0
        self._paced_until_s = 0.0

    def observe(self, peer: str, wall_ms: int, now_s: float) -> None:
        """Record the clock in a heartbeat. Releases up to 0.8.0 send 0, and are no witnesses."""
        if not wall_ms:
            return
        previous = self._readings.setdefault(peer, _Reading(wall_ms, now_s))
        if now_s - previous.arrived_s < SAMPLE_S_MIN:
            return
        rate = (wall_ms - previous.wall_ms) / 1000 / (now_s - previous.arrived_s)
        self._readings[peer] = _Reading(wall_ms, now_s, (previous.rates[1], rate))
        if min(rate, self._pace) < TOLERATED_PACE:
            pace = median_low([1.0, *(max(reading.rates) for reading in self._recent_readings(now_s))])
            self._pace = max(pace, PACE_MIN) if pace < TOLERATED_PACE else 1.0
            self._paced_until_s = now_s + WITNESS_S

    def pace(self, now_s: float) -> float:
        """Return how many seconds pass for the cluster in one second of this node. It is at most 1."""
        return self._pace if now_s < self._paced_until_s else 1.0

    def earliest_ms(self) -> int:
        """Return a Unix time that has certainly passed, or 0 if there are peers and none of them is a witness."""
        times_ms = self._witnessed_times_ms()
        return 0 if len(times_ms) == 1 and self._has_peers() else median_low(times_ms)

    def latest_ms(self) -> int:
        """Return the latest Unix time that it can be."""
        return median_high(self._witnessed_times_ms())

    def _recent_readings(self, now_s: float) -> list[_Reading]:
        return [reading for reading in self._readings.values() if now_s - reading.arrived_s < WITNESS_S]

    def _witnessed_times_ms(self) -> list[int]:
        now_s = self.monotonic()
        ms_per_s = 1000 * self.pace(now_s)
        readings = self._recent_readings(now_s)
        return [
            self.wall_ms(),
            *(reading.wall_ms + int((now_s - reading.arrived_s) * ms_per_s) for reading in readings),
        ]
