"""Leaderships are recorded only if the nodes can say who deposed a leader."""

import asyncio
import itertools
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.checkers.stability import LED
from tenfold.chaos.selftest.recovery import node_watch
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import meta_pb2, node_pb2

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize(("code", "outcomes"), [(Code.UNKNOWN_CAPABILITY, []), (Code.UNAVAILABLE, ["fail"])])
async def test_only_a_release_without_campaigns_exempts_a_deposed_leader(code, outcomes, monkeypatch):
    replies = [
        node_pb2.StatusReply(node="n1", replicas=[node_pb2.ReplicaStatus(role=role, term=term)])
        for role, term in [("follower", 1), ("leader", 2), ("follower", 3)]
    ]
    client = AsyncMock()
    client.status.side_effect = itertools.chain(replies, itertools.repeat(None))
    client.call.side_effect = TenfoldError(code)
    monkeypatch.setattr(node_watch, "NodeClient", lambda dial: client)
    cluster = MagicMock(addresses={"n1": "address"}, directory=None)
    recorder = MagicMock(now_ns=lambda: 0)
    shard_map = meta_pb2.ShardMap(members=[{"node": "n1"}], shards=[{}])

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(node_watch.NodeWatch(cluster, recorder, shard_map).run(), 10 * node_watch.POLL_S)
    assert [call.args[1] for call in recorder.record.call_args_list if call.args[2] == LED] == outcomes
