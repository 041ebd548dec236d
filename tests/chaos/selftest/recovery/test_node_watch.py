"""Leaderships are recorded only if the nodes can say who deposed a leader, and starvation only with evidence."""

import asyncio
import itertools
import os
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.chaos.selftest.checkers.stability import LED
from tenfold.chaos.selftest.recovery import contention, node_watch
from tenfold.chaos.selftest.recovery.contention import read_cpu_waits
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.proto.gen import meta_pb2, node_pb2


@pytest.mark.virtual_time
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
    cluster = MagicMock(node_addresses={"n1": "address"}, directory=None)
    recorder = MagicMock(now_ns=lambda: 0)
    shard_map = meta_pb2.ShardMap(members=[{"node": "n1"}], shards=[{}])

    with pytest.raises(TimeoutError):
        await asyncio.wait_for(node_watch.NodeWatch(cluster, recorder, shard_map).run(), 10 * node_watch.POLL_S)
    assert [call.args[1] for call in recorder.record.call_args_list if call.args[2] == LED] == outcomes


@pytest.mark.virtual_time
@pytest.mark.parametrize(("waiting_share", "starved_s"), [(0.0, 0), (0.2, 0), (0.9, 4)])
async def test_a_silent_node_is_starved_only_while_it_waits_for_a_cpu(waiting_share, starved_s, monkeypatch):
    cluster = MagicMock(node_addresses={"n1": "address"}, directory=None)
    # The clock advances with each sample, because the loop's time includes this process's own stalls.
    recorder = MagicMock(now_ns=lambda: round(cluster.layout.read_run.call_count * node_watch.POLL_S * 1e9))
    monkeypatch.setattr(node_watch, "NodeClient", lambda dial: AsyncMock(status=AsyncMock(return_value=None)))
    monkeypatch.setattr(node_watch, "read_cpu_waits", lambda pid: {"1": waiting_share * min(recorder.now_ns(), 4e9)})
    monkeypatch.setattr(node_watch, "LocalCluster", MagicMock)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(
            node_watch.NodeWatch(cluster, recorder, meta_pb2.ShardMap(members=[{"node": "n1"}])).run(), 15
        )
    events = [call.kwargs for call in recorder.record.call_args_list]
    assert round(sum(event["until_ns"] - event["occurred_ns"] for event in events) / 1e9) == starved_s


@pytest.mark.virtual_time
@pytest.mark.parametrize(("waiting_share", "contended_s"), [(0.2, 0), (0.9, 4)])
async def test_waits_for_a_cpu_are_recorded_even_if_the_node_answers(waiting_share, contended_s, monkeypatch):
    cluster = MagicMock(nodes=["n1"])
    recorder = MagicMock(now_ns=lambda: round((cluster.layout.read_run.call_count - 1) * contention.SAMPLE_S * 1e9))
    monkeypatch.setattr(contention, "read_cpu_waits", lambda pid: {"1": waiting_share * min(recorder.now_ns(), 4e9)})
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(contention.record_contention(cluster, recorder), 8)
    assert recorder.record.call_count * contention.SAMPLE_S == contended_s


def test_the_kernel_reports_the_waits_of_a_living_process():
    assert str(os.getpid()) in read_cpu_waits(os.getpid())
    assert read_cpu_waits(0) == {}
