"""A recovery may take any time while replicas advance. Activity that gets nowhere does not prolong it."""

import asyncio

import pytest

from tenfold.chaos.base.convergence import NodeCrashed, NotConverged, wait_until_converged
from tests.chaos.nemesis.fake_cluster import FakeCluster

pytestmark = pytest.mark.virtual_time
TIMEOUT_S = 1.0
COMMITTED = 100


class RecoveringCluster(FakeCluster):
    """`change(replica, elapsed_s)` adapts the status of a replica of n4, which lags until it has applied all."""

    def __init__(self, change):
        super().__init__(shards=2, replicas=5)
        self._change = change
        self._began_s = asyncio.get_running_loop().time()

    @property
    def elapsed_s(self):
        return asyncio.get_running_loop().time() - self._began_s

    def _reply(self, node):
        reply = super()._reply(node)
        for replica in reply.replicas:
            replica.role = "leader" if node == "n1" else "follower"
            if (node, replica.shard) == ("n4", 1):
                replica.applied_index = 10
                self._change(replica, self.elapsed_s)
            else:  # The others are busy all the time.
                replica.commit_index = replica.applied_index = COMMITTED + int(10 * self.elapsed_s)
        return reply


def slow_snapshot(replica, elapsed_s):
    if elapsed_s < 5:
        replica.snapshot_bytes = int(1000 * elapsed_s)
    else:
        replica.applied_index = COMMITTED


def slow_snapshot_that_starts_over_once(replica, elapsed_s):
    slow_snapshot(replica, elapsed_s if elapsed_s < 4 else elapsed_s - 4)


def slow_log(replica, elapsed_s):
    replica.applied_index = int(20 * elapsed_s)


def nothing(replica, elapsed_s):
    pass


def stalled_snapshot(replica, elapsed_s):
    replica.snapshot_bytes = 1000


def growing_snapshot_that_keeps_starting_over(replica, elapsed_s):
    replica.snapshot_bytes = int(1000 * elapsed_s * (elapsed_s % 0.5))


def replay_that_keeps_starting_over(replica, elapsed_s):
    replica.applied_index = int(100 * (elapsed_s % 0.5))


@pytest.mark.parametrize("change", [slow_snapshot, slow_snapshot_that_starts_over_once, slow_log])
async def test_a_slow_recovery_passes(change):
    cluster = RecoveringCluster(change)
    await wait_until_converged(cluster, TIMEOUT_S)
    assert cluster.elapsed_s > 4 * TIMEOUT_S


@pytest.mark.parametrize(
    "change", [nothing, stalled_snapshot, growing_snapshot_that_keeps_starting_over, replay_that_keeps_starting_over]
)
async def test_a_stuck_recovery_fails_however_busy_the_cluster_is(change):
    with pytest.raises(NotConverged, match="no progress for 1 s: n4 has not caught up"):
        async with asyncio.timeout(4 * TIMEOUT_S):
            await wait_until_converged(RecoveringCluster(change), TIMEOUT_S)


async def test_a_failure_names_the_nodes_of_each_shard_that_has_not_recovered():
    cluster = FakeCluster()
    cluster.up.discard("n4")
    with pytest.raises(NotConverged) as failure:
        await wait_until_converged(cluster, TIMEOUT_S)
    nodes = {shard.id: sorted(replica.node for replica in shard.replicas) for shard in cluster.map.shards}
    needed_nodes = {shard: stuck.needed_nodes for shard, stuck in failure.value.stuck_shards.items()}
    assert needed_nodes == {shard: names for shard, names in nodes.items() if "n4" in names} != nodes


async def test_each_shard_is_explained_by_its_own_replicas():
    class TwoLagging(RecoveringCluster):
        def _reply(self, node):
            reply = super()._reply(node)
            for replica in reply.replicas:
                if (node, replica.shard) == ("n2", 2):
                    replica.applied_index = 10
            return reply

    with pytest.raises(NotConverged) as failure:
        await wait_until_converged(TwoLagging(nothing), TIMEOUT_S)
    problems = {shard: stuck.problem for shard, stuck in failure.value.stuck_shards.items()}
    assert problems == {1: "n4 has not caught up", 2: "n2 has not caught up"}


async def test_a_crashed_node_is_not_waited_for_unless_it_runs_again():
    cluster = FakeCluster()
    await wait_until_converged(cluster, TIMEOUT_S, crashed_nodes={"n4"})
    cluster.up.discard("n4")
    with pytest.raises(NodeCrashed, match="n4 has crashed"):
        await wait_until_converged(cluster, TIMEOUT_S, crashed_nodes={"n4"})
