"""Replicas are compared at the end of a run, also while a TTL keeps their logs growing."""

import sys

import pytest

from tenfold.chaos.selftest.sim.run import Options, Run
from tests.chaos.selftest.workloads.user.designs import write_workload

pytestmark = pytest.mark.long

SESSIONS = """
async def step(client, history):
    assert await client.kv.put(f"session/{history.client}", "alive", ttl=90)
"""


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    monkeypatch.setattr("sys.path", [*sys.path])
    monkeypatch.setattr("tenfold.chaos.selftest.sim.run.CONVERGE_TIMEOUT_S", 3.0)

    def simulate(break_follower):
        path = write_workload(tmp_path, SESSIONS)
        run = Run(Options(1, 0.5, nodes=3, shards=1, kinds=(), workload=str(path), shipped_limits=True))

        async def read_back():
            follower = next(replica for replica in run.cluster.replicas(1).values() if not replica.leading)
            break_follower(run.cluster, follower)

        run.workload.read_back = read_back
        return run.execute()

    return simulate


def test_a_ttl_that_outlives_the_run_is_no_failure(simulate):
    assert simulate(lambda cluster, follower: None).reasons == []


def test_a_follower_that_stands_still_beside_a_ttl_never_converges(simulate):
    def pause(cluster, follower):
        cluster.loop.pause(cluster.hosts[follower.node_of[follower.core.replica]].process)

    result = simulate(pause)
    assert result.verdict == "never-converged" and "has applied" in result.reasons[0]


def test_a_follower_that_lacks_a_key_beside_a_ttl_is_a_violation(simulate, monkeypatch):
    def drop_key(cluster, follower):
        pairs = type(follower.state).pairs

        def incomplete(state):
            return (pair for pair in pairs(state) if state is not follower.state or b"session/1" not in pair[0])

        monkeypatch.setattr(type(follower.state), "pairs", incomplete)

    result = simulate(drop_key)
    assert result.verdict == "violation" and "session/1" in result.reasons[0]
