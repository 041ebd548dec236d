"""A request that fails in an outage names its shard, and the replicas that were seen to be down or cut off."""

import asyncio

import pytest

from tenfold.client.core.outage import Observations
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.membership.contact import find_separated
from tests.node.cluster_world import ClusterWorld
from tests.refused import refused

REPLICAS = ["n1", "n3", "n4"]
REFUSED = TenfoldError(Code.UNREACHABLE, "connection refused")


@pytest.mark.parametrize(
    ("lost_peers", "cut_off"),
    [
        ({"a": "c", "b": "c", "c": "ab"}, {"c": ["a", "b"]}),
        ({"a": "b", "b": "a", "c": ""}, {"a": ["b"], "b": ["a"]}),
        ({"a": "cde", "b": "cde", "c": "ab", "d": "ab", "e": "ab"}, {"a": list("cde"), "b": list("cde")}),
        ({"a": "c", "b": "c"}, {}),  # c does not answer, so it may be down.
        ({"a": "c", "b": "c", "c": ""}, {}),  # c has just started, or its disk hangs.
    ],
)
def test_the_smaller_side_of_a_partition_is_cut_off(lost_peers, cut_off):
    assert find_separated(lost_peers) == cut_off


def test_each_replica_is_described_by_its_latest_observation():
    observations = Observations()

    def describe(first_number=1):
        return observations.explain(7, REPLICAS, first_number).describe()

    observations.note_no_answer("n2", REFUSED)
    assert describe() == "", "n2 has no replica"
    observations.note_refusal("n1", ["n3", "n4"])
    assert describe() == "of its 3 replicas, n3 does not answer n1 and n4 does not answer n1"
    observations.note_no_answer("n3", REFUSED)
    observations.note_refusal("n4", ["n1", "n2", "n3", "n5"])
    assert describe() == "of its 3 replicas, n3 is down and n4 is cut off from n1"
    observations.note_no_answer("n3", TenfoldError(Code.UNREACHABLE, "no answer"))
    observations.note_no_answer("n4", TenfoldError(Code.UNAVAILABLE))
    assert describe() == "of its 3 replicas, n3 cannot be reached and n4 does not answer"
    assert describe(observations.latest_number + 1) == "", "a later request has seen none of this"


@pytest.mark.virtual_time
async def test_an_error_names_a_dead_replica_and_one_that_is_cut_off():
    async with ClusterWorld(nodes=5) as world, world.client() as client:
        await client.kv.put("k", "v")
        healthy, dead, isolated = sorted(replica.node for replica in world.row(1).replicas)
        await world.crash(dead)
        world.partition(isolated)
        get = asyncio.create_task(client.kv.get("k", deadline_s=8))
        await world.advance_time(6)
        expected = {dead: "unreachable", isolated: "cut off"}
        assert {trouble.node: trouble.condition for trouble in client._batcher.outages()[1].troubles} == expected
        troubles = f"{dead} cannot be reached.* {isolated} is cut off from {healthy}; see `tenfold status`"
        with pytest.raises(TenfoldError, match=f"^shard 1: no leader found for .* its 3 replicas, {troubles}") as error:
            await get
        assert error.value.details == {"shard": 1, "replicas": expected}
        assert not client._batcher.outages()
        with refused(Code.NOT_LEADER, f"^shard 1: no leader confirmed the watch .*; {troubles}"):
            await client.kv.watch(prefix="", deadline_s=3).start()
