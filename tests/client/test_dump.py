"""A dump returns nothing until the nodes together have read every shard once, and every protocol that is in use."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import msgspec
import pytest

from tenfold.client.dump import Record, dump
from tenfold.cluster.ports import ChannelBroken
from tenfold.proto.gen.dump_pb2 import DumpReadReply, DumpSettleReply


def read(key, shards, protocols=()):
    return DumpReadReply(shards=shards, protocols=protocols, records=[msgspec.json.encode(Record("kv", "", key, 1))])


class ScriptedNode:
    def __init__(self, settled, *reads):
        self.settled = settled
        self.reads = iter(reads)

    async def call(self, service, method, request, timeout_s):
        reply = self.settled if method == "Settle" else next(self.reads)
        if reply is None:
            raise ChannelBroken("down", sent=False)
        return reply


@pytest.mark.parametrize(
    "first_reply",
    [None, read("old", [], ["postgres"]), read("old", [1, 2], ["postgres"]), read("old", [2])],
    ids=["node down", "shard missing", "shard twice", "no primary"],
)
async def test_an_incomplete_dump_is_read_again(first_reply):
    nodes = {
        "n1": ScriptedNode(DumpSettleReply(shards=[1], protocols=["postgres"]), read("old", [1]), read("b", [1])),
        "n2": ScriptedNode(DumpSettleReply(shards=[2]), first_reply, read("a", [2], ["postgres"])),
    }
    router = SimpleNamespace(shards=2, channel=nodes.get, placement=SimpleNamespace(addresses=nodes))
    client = SimpleNamespace(_router=router, _context=SimpleNamespace(retries=AsyncMock))
    assert [record.key for record in await dump(client)] == ["a", "b"]
