"""When the wait for a move gives up. The cluster's answers are scripted."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.local.move_waiter import MOVING_STUCK_S, MoveWaiter, RemainingWork
from tenfold.cluster.ring.shard_map import first_map
from tenfold.proto.gen.node_pb2 import DriverStatusReply, Move, StatusReply
from tests.refused import refused

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("activity", ["snapshot", "log", "restarts"])
async def test_a_long_move_is_awaited_only_while_its_data_advances(activity):
    now = asyncio.get_running_loop().time
    ends_at = now() + MOVING_STUCK_S + 25
    shard_map = first_map(bytes(16), [("n1", "h:1", ""), ("n2", "h:2", "")], 1, 1)

    async def poll():
        replicas = 1 + int(now()) % 2 if now() < ends_at else 0
        return RemainingWork(DriverStatusReply(moving=[Move(shard=1, to="n2")]), shard_map, replicas, 0, 1)

    async def statuses(addresses):
        seconds = int(now())
        leader = StatusReply(counters={"snapshot_steps": seconds if activity == "snapshot" else 0})
        leader.replicas.add(shard=1).progress.add(node="n2", match_index=seconds if activity == "log" else seconds % 4)
        return {"n1": leader, "n2": StatusReply()}

    with refused(Code.UNAVAILABLE, "shard 1 new -> n2.*no progress") if activity == "restarts" else nullcontext():
        await MoveWaiter(SimpleNamespace(statuses=statuses), poll).wait(None)
