"""A staged kill is an occasion for the shards that its victim led when it was cut off."""

from types import SimpleNamespace

import pytest

from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.nemesis.failover import Failover
from tenfold.chaos.nemesis.schedules.staged import StagedFault
from tests.chaos.nemesis.fake_cluster import FakeFaults

pytestmark = pytest.mark.virtual_time


class Cluster:
    """n2 takes over every shard as soon as n1 is cut off, as it may seem to a test process on a busy host."""

    def __init__(self, leaders):
        self.faults = FakeFaults()
        self._leaders = leaders

    async def leaders(self):
        return dict.fromkeys(self._leaders, "n2") if self.faults.active else self._leaders


async def shards_that_met_a_kill(leaders):
    """Prepare probes for shards 1 and 2 of n1, and kill it when the shards have these leaders."""

    async def kill():
        assert cluster.faults.active, "the victim is cut off first"

    cluster = Cluster(leaders)
    failover = Failover("n1", [1, 2])
    await failover.follow_leader(cluster)
    step = SimpleNamespace(effects=Effect.KILLS)
    fault = SimpleNamespace(target=None, nodes=["n1"], entry=Entry("kill"), step=step, inject=kill)
    staged = StagedFault(fault, failover, SimpleNamespace(wants_unconfirmed_writes=False), cluster)
    staged.add_rule = cluster.faults.add
    await staged.inject()
    await failover.wait_for_successors(cluster)
    return set(failover.moved_shards)


async def test_a_shard_whose_leader_the_cut_has_deposed_has_met_the_kill():
    assert await shards_that_met_a_kill({1: "n1", 2: "n1"}) == {1, 2}


async def test_a_shard_whose_leader_had_changed_before_the_cut_has_not():
    assert await shards_that_met_a_kill({1: "n1", 2: "n2"}) == {1}
