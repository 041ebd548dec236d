"""A refused read is an occasion only if the deposed leader still led when the read arrived."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tenfold.chaos.nemesis.failover import Failover
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Scenario
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.kv.probes import LINEARIZABLE
from tenfold.cluster.errors import Code
from tenfold.proto.gen.node_pb2 import QUERY, STALE, CallReply, CallRequest, SubReply, SubRequest
from tests.chaos.selftest.scenarios.stages import mock_stage


@pytest.mark.parametrize("has_stepped_down", [False, True])
async def test_a_late_read_is_no_occasion_although_an_earlier_status_showed_a_leader(has_stepped_down):
    async def call(service, method, request, *, timeout_s):
        answered = [has_stepped_down and part.consistency == STALE for part in request.requests]
        return CallReply(replies=[SubReply(code=0 if is_answered else Code.NOT_LEADER) for is_answered in answered])

    router = SimpleNamespace(_dial=lambda address: SimpleNamespace(call=call))
    failover = Failover("n1", [1], is_pause=True)
    probe = Scenario(LINEARIZABLE, None, trigger=OnFailover(asks_deposed=True))
    trial = Trial(mock_stage(SimpleNamespace(_router=router)), probe, 1, failover, shard=1)
    router.bulk_channel = router._dial
    failover.claimed_shards = [1]
    failover.resumed.set()

    read = CallRequest(requests=[SubRequest(shard=1, mode=QUERY)])
    reply = await trial.ask_deposed_leader(lambda: router._dial("n2").call("Node", "Call", read, timeout_s=1))
    assert [part.code for part in reply.replies] == [Code.NOT_LEADER]
    with pytest.raises(NoOccasion) if has_stepped_down else nullcontext():
        await trial.require_unaware_leader()
