"""Tests of the key-value machine's cost, of time, and of invalid entries. test_model.py covers the rest."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tenfold.cluster.errors import Code
from tenfold.cluster.formats.kv_puts import BULK_DECODE_OPS_MIN, decode_puts, encode_puts
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.kv.machine import event_message
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.kv_pb2 import KvCommand, KvEvent, KvGet, KvOp, KvQuery, KvTransaction
from tenfold.proto.gen.reset_pb2 import RestoredRows, ShardWipe
from tests.node.replication.state_machine.shard_world import ShardWorld, increment, kv_request, put, tiny


def test_a_plain_put_is_one_write_and_no_read():
    world = ShardWorld(tiny(), checked=False)
    world.put(b"old", b"1")
    view = world.views["kv"]
    view.reset()
    outcome = world.kv(KvCommand(ops=[put(b"old", b"2"), put(b"new", b"3")]))
    assert (view.gets, view.scans, view.puts, view.deletes) == (0, 0, 2, 0)
    assert (outcome.code, outcome.body, outcome.index) == (Code.OK, b"", world.index)
    assert world.get(b"old").version == outcome.index


@given(st.dictionaries(st.binary(min_size=1, max_size=200), st.binary(max_size=20) | st.just(b"%" * 20_000)))
def test_bulk_encoding_of_puts_matches_protobuf(puts):
    command = KvCommand(ops=[put(key, value) for key, value in puts.items()])
    assert encode_puts(puts) == command.SerializeToString()


FIELDS = [b"\x12\1a", b"\x12\1b", b"\x12\0", b"\x1a\1v", b"\x1a\1w", b"\x08\1", b"\x08\0", b"\x30\5", b"\x0a\1\xff"]
"""Encoded fields of an operation: keys, values, kinds, a TTL, and a kind with the wrong wire type."""


@given(st.lists(st.lists(st.sampled_from(FIELDS), max_size=3).map(b"".join), min_size=1, max_size=2))
@example([FIELDS[0] + FIELDS[1] + FIELDS[3], FIELDS[4]])
@example([FIELDS[0] + FIELDS[3], FIELDS[0] + FIELDS[4]])
@example([FIELDS[0] + FIELDS[3] + FIELDS[7]])
def test_bulk_decoding_of_puts_matches_protobuf(ops):
    """This must hold for any encoding, because replicas of older releases decode operations one by one."""
    body = b"".join(b"\x0a%c%b" % (len(op), op) for op in ops)
    command = KvCommand.FromString(body)
    if (puts := decode_puts(command, body)) is not None:
        assert [(op.kind, op.ttl_ms, op.key, op.value) for op in command.ops] == [
            (0, 0, *item) for item in puts.items()
        ]
    plain = {b"%d" % number: op + b"." for number, op in enumerate(ops)}
    assert decode_puts(KvCommand.FromString(encode_puts(plain)), encode_puts(plain)) == plain


def test_each_bulk_put_is_stored_and_reported_to_watchers():
    world = ShardWorld(DEFAULT)
    puts = {b"%d" % number: b"%d" % number * 100 for number in range(BULK_DECODE_OPS_MIN + 1)}
    version = world.batch(*(put(*item) for item in puts.items()))[0].version
    expected = [(key, value, version) for key, value in puts.items()]
    assert [(item.key, item.value, item.version) for item in world.scan(limit=100).items] == expected
    events, _ = world.applier.feed.read(version - 1, b"", b"", 10**9, "kv")
    messages = [event_message(index, key, event) for index, _, key, event in events]
    assert [(item.key, item.value, item.version) for item in messages] == expected


def test_shard_time_never_goes_back():
    world = ShardWorld(tiny())
    world.time_ms = 5000
    world.put(b"k")
    world.time_ms = 10  # a new leader's stamp
    world.batch(put(b"late", ttl_ms=100))
    assert world.applier.time_ms == 5000
    assert world.get(b"late").expires_ms == 5100


def test_one_pulse_expires_a_bounded_number_of_keys():
    world = ShardWorld(tiny(pulse_keys_max=2, scan_count_keys_max=9))
    for number in range(5):
        world.batch(put(b"%d" % number, ttl_ms=1))
    world.time_ms += 1
    for left in (3, 1, 0):
        assert world.applier.pulse_due(world.time_ms)
        world.pulse()
        assert world.scan(count_only=True).count == left


def test_a_rejected_transaction_does_not_hide_the_rest_of_its_entry():
    """The feed gets the changes of the other requests, and none of the transaction."""
    world = ShardWorld(tiny())
    world.put(b"k", b"text")
    refused = KvCommand(transaction=KvTransaction(then_ops=[put(b"x"), increment(b"k", 1)]))
    bodies = [KvCommand(ops=[put(b"a")]), refused, KvCommand(ops=[put(b"b")])]
    outcomes = world.entry(*map(kv_request, bodies))
    assert [outcome.code for outcome in outcomes] == [Code.OK, Code.NOT_A_NUMBER, Code.OK]
    events, _ = world.applier.feed.read(world.index - 1, b"", b"", 4096, "kv")
    assert [key for _, _, key, _ in events] == [b"a", b"b"]


def test_an_unknown_kind_of_entry_stops_the_replica():
    world = ShardWorld(tiny())
    with pytest.raises(AssertionError, match="unknown"):
        world.entry(kind=5)


def test_an_unreadable_command_in_the_log_stops_the_replica():
    """It was validated before it was proposed, and skipping it would make the replicas differ."""
    world = ShardWorld(tiny())
    with pytest.raises(Exception, match="parsing"):
        world.entry(Request(capability="kv", body=b"\xff\xff"))


@pytest.mark.parametrize(("value_bytes", "count"), [(0, 3), (60, 1), (200, 1)])
def test_a_get_returns_the_keys_that_fit_and_at_least_one(value_bytes, count):
    world = ShardWorld(tiny(scan_bytes_max=100))
    keys = [b"a", b"b", b"c"]
    world.batch(*(put(key, bytes(value_bytes)) for key in keys))
    answer = world.applier.query("kv", KvQuery(get=KvGet(keys=keys)))
    assert ([item.key for item in answer.items], answer.more) == (keys[:count], count < len(keys))


def test_a_write_that_knows_the_old_expiry_leaves_no_entry_for_it():
    world = ShardWorld(tiny())
    version = world.batch(put(b"k", ttl_ms=10))[0].version
    world.batch(KvOp(kind=KvOp.COMPARE_AND_SET, key=b"k", expected_version=version))
    assert len(world.views["kv"].pairs) == 1


def test_an_unconditional_delete_of_a_missing_key_is_remembered_for_a_write_back_cache():
    world = ShardWorld(tiny())
    world.batch(KvOp(kind=KvOp.DELETE, key=b"a"), KvOp(kind=KvOp.COMPARE_AND_DELETE, key=b"b"))
    assert list(world.applier.machines["kv"].missed_deletions) == [(world.index, b"a")]


def reset(world, **fields):
    world.entry(Request(capability="reset", body=ShardWipe(**fields).SerializeToString()))


def test_a_wipe_forgets_the_keys_and_a_restore_brings_them_back_with_their_versions_and_expiry():
    world = ShardWorld(tiny(scan_count_keys_max=9))
    version = world.batch(put(b"large", bytes(500), ttl_ms=10))[0].version
    rows = world.views["kv"].pairs
    assert world.scan(count_only=True).count == 1

    reset(world, batch_bytes=10**6)
    assert world.scan(count_only=True).count == 0 and world.applier.due_ms() is None

    reset(world, restored=RestoredRows(machine="kv", keys=rows, values=rows.values()))
    assert (world.get(b"large").version, world.scan(count_only=True).count) == (version, 1)
    assert world.applier.due_ms() == world.time_ms + 10
    ((index, _, key, event),), _ = world.applier.feed.read(world.index - 1, b"", b"", 4096, "kv")
    assert event_message(index, key, event) == KvEvent(kind=KvEvent.PUT, key=key, value=bytes(500), version=world.index)
