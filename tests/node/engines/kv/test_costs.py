"""An operation on keys does not read large values that it neither returns nor compares, or reads only a few."""

from dataclasses import replace

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT, MIB
from tenfold.node.engines.kv import machine
from tenfold.node.engines.kv.machine import _LARGE_RECORD_DIVISOR
from tenfold.proto.gen.kv_pb2 import KvCommand, KvCompare, KvOp, KvResult, KvTransaction
from tests.node.replication.state_machine.shard_world import ShardWorld

KEYS = [b"%02d" % number for number in range(12)]


@pytest.fixture
def shard():
    shard = ShardWorld(replace(DEFAULT, scan_bytes_max=MIB // 4, scan_count_keys_max=1000), checked=False)
    shard.batch(*(KvOp(key=key, value=bytes(MIB // 4), ttl_ms=10) for key in KEYS))
    shard.views["kv"].reset()
    return shard


def test_deleting_and_expiring_large_values_reads_none(shard):
    assert all(result.found for result in shard.batch(*(KvOp(kind=KvOp.DELETE, key=key) for key in KEYS[:5])))
    shard.time_ms += 10
    shard.pulse()
    assert shard.views["kv"].gets == 0
    assert not shard.views["kv"].pairs


def test_incrementing_a_large_value_fails_without_reading_it(shard):
    increment = KvOp(kind=KvOp.INCREMENT, key=KEYS[0], delta=1)
    (result,) = shard.batch(increment)
    assert (result.code, shard.views["kv"].gets) == (Code.NOT_A_NUMBER, 0)
    shard.restart()
    assert shard.batch(increment)[0] == result, "a replica without the cache agrees"


def holds(shard, target, **operand):
    transaction = KvTransaction(compares=[KvCompare(key=KEYS[0], target=target, **operand)])
    outcome = shard.kv(KvCommand(transaction=transaction))
    assert outcome.code == Code.OK
    return KvResult.FromString(outcome.body).succeeded


@pytest.mark.parametrize("restarts", [False, True])
def test_comparisons_read_a_large_value_only_once_after_a_restart(shard, restarts):
    version = shard.index
    if restarts:
        shard.restart()
        shard.views["kv"].reset()
    assert holds(shard, KvCompare.VERSION_EQUAL, version=version)
    assert not holds(shard, KvCompare.VERSION_GREATER, version=version)
    assert holds(shard, KvCompare.VALUE_NOT_EQUAL, value=b"small")
    assert shard.views["kv"].gets == (1 if restarts else 0)
    version = shard.put(KEYS[0], b"small")
    assert holds(shard, KvCompare.VERSION_EQUAL, version=version)
    assert holds(shard, KvCompare.VALUE_EQUAL, value=b"small")


@pytest.mark.parametrize("ttl_ms", [0, 10])
def test_a_value_equals_itself_on_both_sides_of_the_size_that_counts_as_large(shard, ttl_ms):
    large_bytes = DEFAULT.value_bytes_max // _LARGE_RECORD_DIVISOR
    for size in range(large_bytes - 20, large_bytes + 2):
        shard.batch(KvOp(key=KEYS[0], value=bytes(size), ttl_ms=ttl_ms))
        assert holds(shard, KvCompare.VALUE_EQUAL, value=bytes(size))


def test_a_small_value_does_not_inherit_the_expiry_of_a_large_one(shard):
    shard.put(KEYS[0], b"small")
    shard.time_ms += 10
    shard.pulse()
    assert [item.key for item in shard.scan().items] == KEYS[:1]


@pytest.mark.parametrize("options", [{"keys_only": True}, {"count_only": True}, {"count_only": True, "limit": 99}])
def test_a_page_without_values_ends_after_reading_too_much(shard, options):
    pages = [shard.scan(**options)]
    while pages[-1].more:
        pages.append(shard.scan(start=pages[-1].next, **options))
    assert [page.count for page in pages] == [4, 4, 4]


def test_only_a_limited_number_of_headers_is_cached(shard, monkeypatch):
    monkeypatch.setattr(machine, "CACHED_HEADERS_MAX", 2)
    shard.restart()
    compares = [KvCompare(key=key, version=shard.index) for key in KEYS[:5]]
    for _ in range(2):
        shard.views["kv"].reset()
        shard.kv(KvCommand(transaction=KvTransaction(compares=compares)))
    assert shard.views["kv"].gets == 3


def test_many_small_records_are_read_ahead_in_a_few_pieces(shard):
    command = KvCommand(ops=[KvOp(kind=KvOp.DELETE, key=b"small %d" % number) for number in range(1000)])
    pieces = list(shard.applier.machines["kv"].read_ahead([command], None, shard.views["kv"]))
    assert 2 <= len(pieces) <= 10
