"""The choice of victims and the wait for their recovery follow the newest shard map."""

from copy import deepcopy
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.random import RandomSchedule, plan_faults
from tenfold.chaos.nemesis.target import NotCaughtUp
from tests.chaos.nemesis.fake_cluster import FakeCluster
from tests.client import virtual_time


def wait_for_a_node_without_its_replica(*, is_replaced):
    """The first two requests for the shard map return an old one. Return how many there were."""
    cluster = FakeCluster(shards=1)
    old_map, new_map = deepcopy(cluster.map), deepcopy(cluster.map)
    replicas = cluster.map.shards[1].replicas
    victim = replicas[0].node
    replicas[0].node = min(set(cluster.nodes) - {replica.node for replica in replicas})
    cluster.map.epoch = new_map.epoch = old_map.epoch + 1
    cluster.shard_map = AsyncMock(side_effect=[old_map, old_map, cluster.map if is_replaced else new_map])
    virtual_time.run(RealTarget(cluster).wait_until_caught_up(victim, ()))
    return cluster.shard_map.await_count


def test_a_replica_that_the_cluster_has_replaced_need_not_catch_up():
    assert wait_for_a_node_without_its_replica(is_replaced=True) == 3


def test_a_missing_replica_that_the_new_map_still_lists_has_not_caught_up():
    with pytest.raises(NotCaughtUp, match=r"has not caught up \(shard 1\)"):
        wait_for_a_node_without_its_replica(is_replaced=False)


def test_the_schedule_keeps_the_majority_of_a_shard_that_has_moved():
    cluster = FakeCluster(shards=1, lag_looks=40)
    replicas = cluster.map.shards[1].replicas

    async def main():
        schedule = RandomSchedule(Nemesis(RealTarget(cluster), Mock()))
        await schedule.start()
        replicas[0].node = min(set(cluster.nodes) - {replica.node for replica in replicas})
        cluster.map.epoch += 1
        await schedule.run(plan_faults(1, 30), 30)
        await schedule.settle()

    virtual_time.run(main())
    assert max(map(len, cluster.most_down)) == 2
    assert all(sum(replica.node in down for replica in replicas) <= 1 for down in cluster.most_down)
