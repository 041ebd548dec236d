"""Large values whose headers are not cached are read before their entry, one in each piece."""

from collections import Counter

import pytest

from tenfold.node.engines.kv import machine
from tenfold.node.replication.apply_scheduler import ApplyScheduler
from tenfold.proto.gen.kv_pb2 import KvCommand, KvCompare, KvOp, KvTransaction
from tests.node.cluster_world import FAST, ClusterWorld, first_replica

pytestmark = pytest.mark.virtual_time

KEYS = [b"%d" % number for number in range(4)]
LARGE = bytes(FAST.value_bytes_max // machine._LARGE_RECORD_DIVISOR + 64)
DELETES = [KvOp(kind=KvOp.DELETE, key=key) for key in KEYS]
COMMANDS = {
    "batch": KvCommand(ops=DELETES),
    "transaction": KvCommand(transaction=KvTransaction(compares=[KvCompare(key=KEYS[0])], else_ops=DELETES)),
    "expiry": None,
}


def count_reads_by_piece(monkeypatch):
    reads, pieces = Counter(), []
    advance, decode_header = ApplyScheduler._advance, machine._decode_header
    monkeypatch.setattr(ApplyScheduler, "_advance", lambda *arguments: pieces.append(advance(*arguments)))
    monkeypatch.setattr(machine, "_decode_header", lambda record: reads.update([len(pieces)]) or decode_header(record))
    return reads


@pytest.mark.parametrize("removal", COMMANDS)
async def test_no_replica_reads_two_large_values_in_one_piece(removal, monkeypatch):
    monkeypatch.setattr(machine, "_READ_AHEAD_KEYS_MIN", len(KEYS))
    monkeypatch.setattr(machine, "CACHED_HEADERS_MAX", len(KEYS))
    async with ClusterWorld(nodes=3) as world:
        for key in KEYS:  # These fill the cache.
            await world.put(b"other" + key, LARGE)
        ttl_ms = 2000 if removal == "expiry" else 0
        await world.call(world.command(KEYS[0], *(KvOp(key=key, value=LARGE, ttl_ms=ttl_ms) for key in KEYS)))
        views = [first_replica(node).state.view("kv") for node in world.nodes.values()]

        def key_counts():
            return {len(list(machine.scan_records(view))) for view in views}

        await world.until(lambda: key_counts() == {2 * len(KEYS)}, "all replicas have the values")
        reads = count_reads_by_piece(monkeypatch)
        if COMMANDS[removal] is not None:
            await world.call(world.request("kv", KEYS[0], COMMANDS[removal]))
        await world.until(lambda: key_counts() == {len(KEYS)}, "all replicas have removed the values")
        assert list(reads.values()) == [1] * len(KEYS) * len(views)
