"""A shard of items whose leader has a wrong clock."""

import time

from tenfold.node.engines.database.machine import DatabaseMachine
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.transport.cluster_clock import ClusterClock
from tests.node.engines.database.store_world import StoreWorld

HOUR_S = 3600


class SkewedWorld(StoreWorld):
    """A shard whose leader's clock is `skew_s` ahead of those of its two peers."""

    def __init__(self, skew_s):
        super().__init__("items")
        self.skew_s = skew_s
        clock = ClusterClock(self, lambda: True)
        for peer in "n2", "n3":
            clock.observe(peer, int(time.time() * 1000), self.monotonic())
        self.leader, self.follower = (DatabaseMachine("txn", Participant, clock) for _ in range(2))

    def monotonic(self):
        return 0.0

    def wall_ms(self):
        return int((time.time() + self.skew_s) * 1000)
