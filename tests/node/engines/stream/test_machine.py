"""The stream machine: partitions, idempotent producers, transactions and topics."""

from types import SimpleNamespace

import pytest

from tenfold.cluster.formats.record_batches import TRANSACTIONAL, split
from tenfold.node.engines.stream import error_codes, keys, machine, transactions
from tenfold.node.engines.stream.partition import DELETE_COST_BYTES
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.reset_pb2 import RestoredRows, ShardWipe
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamQuery
from tests.node.engines.stream.machine_world import World, base_offsets, batch


def test_a_retried_batch_is_stored_once_and_sequence_gaps_are_rejected():
    world = World()
    for epoch, sequence, offset in (0, 0, 0), (0, 2, 2), (0, 0, 0), (1, 0, 4):
        assert world.append(batch([1, 2], 7, epoch, sequence)).offset == offset
    for epoch, sequence, error in (
        (1, 5, error_codes.SEQUENCE_GAP),
        (1, 1, error_codes.OUT_OF_ORDER_SEQUENCE_NUMBER),
        (0, 4, error_codes.INVALID_PRODUCER_EPOCH),
    ):
        assert world.append(batch([1, 2], 7, epoch, sequence)).error == error
    assert world.query().end == 6


def test_a_dropped_partition_rejects_appends_and_can_be_created_again(monkeypatch):
    monkeypatch.setattr(machine, "DELETE_STEP_BYTES", 10 * DELETE_COST_BYTES)
    world = World()
    world.append(*(batch([number], 7, 0, number) for number in range(15)))
    assert world.run(StreamOp.DROP).offset, "there is more to drop"
    assert world.append(batch([1])).error == world.query().error == error_codes.UNKNOWN_TOPIC_OR_PARTITION
    world.run(StreamOp.PARTITION)
    assert world.append(batch([1])).offset == world.query().start == 15, "leftover batches stay unreadable"
    assert world.run_retention() and world.row_kinds()[b"b"] == 1
    world.append(*(batch([1]) + bytes(DELETE_COST_BYTES) for _ in range(15)))
    progress = []
    offset = 0
    while offset := world.run_twice(StreamOp.DROP, offset=offset).offset:
        progress.append((offset, world.row_kinds()[b"b"]))
    assert progress == [(25, 6)], "each step is limited, and resumes where the last one stopped"
    assert not world.row_kinds()
    world.run(StreamOp.PARTITION)
    assert world.append(batch([1], 7, 0, 0)).offset == 0


def test_a_drop_that_pauses_at_the_batch_with_offset_zero_is_not_reported_as_finished(monkeypatch):
    monkeypatch.setattr(machine, "DELETE_STEP_BYTES", 1)
    world = World()
    world.append(batch([1]), batch([2]))
    offset = world.run(StreamOp.DROP).offset
    while offset:
        offset = world.run(StreamOp.DROP, offset=offset).offset
    assert not world.row_kinds()


def test_a_read_does_not_scan_past_the_last_batch():
    """Deleted rows may follow, and the storage engine would have to skip them all."""
    world = World()
    exhausted_scans = []
    world.append(*(batch([number]) for number in range(3)))
    partition = world.machine.partition(b"t-0", world.view)

    def scan(start, end, **options):
        yield from world.view.scan(start, end, **options)
        exhausted_scans.append(start)

    watched = SimpleNamespace(scan=scan)
    assert len(partition.read(0, 1000, watched)) == len([*partition.batches(watched)]) == 3
    assert not exhausted_scans


def test_the_partition_count_only_grows_and_is_fixed_by_events():
    world = World()
    assert world.run(StreamOp.SET).error == error_codes.UNKNOWN_TOPIC_OR_PARTITION
    world.commit(*(StreamOp(kind=StreamOp.TOPIC, topic=name, partition=2) for name in ("other", "t")))
    assert [row.topic for row in world.query(StreamQuery.TOPICS).rows] == ["t"], "the query filters by prefix"
    assert world.run(StreamOp.SET, partition=1).error == error_codes.INVALID_PARTITIONS
    assert not world.run(StreamOp.SET, partition=3).error
    assert not world.run(StreamOp.SET, aggregate=b"a").error
    assert world.run(StreamOp.SET, partition=4).error == error_codes.INVALID_PARTITIONS


# -- transactions ------------------------------------------------------------------------------------------------------


def begin_transaction(world):
    """Begin a transaction with a timeout of one second, two records, and an offset of the group `g`."""
    transaction = world.run_twice(StreamOp.PRODUCER, name="x", partition=3, offset=1000).transaction
    identity = {"producer": transaction.producer, "epoch": transaction.epoch}
    assert not world.run_twice(StreamOp.JOIN, name="x", **identity).error
    assert not world.run_twice(StreamOp.JOIN, name="x", topic="", data=b"g", **identity).error
    assert not world.append(transactional_batch(identity, 0, [1, 2])).error
    assert not world.run_twice(StreamOp.OFFSET, name="g", offset=5, **identity).error
    return identity


@pytest.mark.parametrize(
    ("steps", "offset", "offset_in_old_log"),
    [
        ("x=1 plain=2 x=commit", 2, 1),
        ("plain=1 x=2 plain=1 x=commit", 1, 2),
        ("x=1 plain=2 x=3 x=commit", 3, 3),
        ("x=1 plain=-1 x=commit", None, 1),
        ("x=1 y=2 x=commit y=commit", 2, 2),
        ("x=1 y=2 y=commit x=commit", 2, 1),
        ("x=1 y=2 y=abort x=commit", 1, 1),
        ("x=1 y=2 x=3 x=commit y=commit", 3, 2),
    ],
)
@pytest.mark.parametrize("keeps_order", [True, False])
def test_the_offset_that_was_written_last_counts(steps, offset, offset_in_old_log, keeps_order):
    world = World()
    for writer, action in (step.split("=") for step in steps.split()):
        producer = {"plain": 0, "x": 7, "y": 8}[writer]
        if action in ("commit", "abort"):
            world.run_twice(StreamOp.MARK, name="g", producer=producer, number=1, offset=int(action == "commit"))
        else:
            world.run(StreamOp.OFFSET, name="g", producer=producer, offset=int(action), keeps_order=keeps_order)
    expected = offset if keeps_order else offset_in_old_log
    rows = [StreamOp(topic="t", offset=expected)] if expected else []
    assert list(world.query(StreamQuery.OFFSETS, name="g").rows) == rows
    assert not {keys.PENDING_OFFSET, keys.PENDING_ORDER} & world.row_kinds().keys()


def transactional_batch(identity, sequence, times=(1,)):
    return batch(times, identity["producer"], identity["epoch"], sequence, TRANSACTIONAL)


@pytest.mark.parametrize("commits", [0, 1])
def test_a_transaction_is_visible_completely_or_not_at_all(commits):
    world = World()
    identity = begin_transaction(world)
    world.append(batch([1]))
    assert world.read_committed() == ([], []) and not world.query(StreamQuery.OFFSETS, name="g").rows
    decided_transaction = world.run_twice(StreamOp.DECIDE, name="x", offset=commits, **identity).transaction
    assert world.run(StreamOp.JOIN, name="x", **identity).error == error_codes.CONCURRENT_TRANSACTIONS
    world.write_markers(decided_transaction)
    aborted = [] if commits else [(identity["producer"], 0)]
    assert (world.read_committed(), world.read_committed(3)) == (([0, 2, 3], aborted), ([3], aborted))
    assert [row.offset for row in world.query(StreamQuery.OFFSETS, name="g").rows] == [5] * commits
    assert not world.run(StreamOp.JOIN, name="x", **identity).error
    world.append(transactional_batch(identity, 2))
    world.write_markers(decided_transaction)  # a delayed duplicate
    assert world.read_committed(4) == ([], []), "the next transaction is still open"
    answer = world.query(committed=True)
    assert (answer.next, base_offsets(split(answer.data))) == (4, [0, 2] if commits else [2]), "markers are skipped"
    world.write_markers(world.run(StreamOp.DECIDE, name="x", offset=1, **identity).transaction)
    assert base_offsets(split(world.query(committed=True).data))[-1] == 4, "the next transaction is visible"


def test_an_abandoned_transaction_is_aborted_after_its_timeout():
    """The timeout starts with the producer's first JOIN, not with a delayed EXPIRE for the previous transaction."""
    world = World()
    identity = begin_transaction(world)
    world.write_markers(world.run(StreamOp.DECIDE, name="x", offset=1, **identity).transaction)
    for world.time_ms, kind, decided in (
        (500, StreamOp.EXPIRE, 0),
        (90_000, StreamOp.JOIN, 0),
        (90_500, StreamOp.JOIN, 0),
        (90_999, StreamOp.EXPIRE, 0),
        (91_000, StreamOp.EXPIRE, transactions.ABORT),
    ):
        decided_transaction = world.run_twice(kind, name="x" if kind == StreamOp.JOIN else "", **identity).transaction
        assert decided_transaction.decided == decided
    world.write_markers(decided_transaction)
    assert world.append(transactional_batch(identity, 2)).error == error_codes.INVALID_PRODUCER_EPOCH
    assert world.run(StreamOp.DECIDE, name="x", offset=1, **identity).error == error_codes.INVALID_PRODUCER_EPOCH


def test_a_producer_whose_state_has_expired_continues_after_an_aborted_transaction():
    world = World()
    identity = begin_transaction(world)
    for world.time_ms, commits in (0, 1), (700_000, 0):
        if world.time_ms:
            world.run(StreamOp.TRIM, offset=4)
            world.pulse()
            assert b"s" not in world.row_kinds(), "the producer's state has expired"
            world.run(StreamOp.JOIN, name="x", **identity)
        world.write_markers(world.run(StreamOp.DECIDE, name="x", offset=commits, **identity).transaction)
        world.append(batch([1]), batch([1]))
    assert [world.append(batch([1], *identity.values(), sequence)).error for sequence in (3, 5)] == [
        0,
        error_codes.SEQUENCE_GAP,
    ]


def test_a_restarted_producer_aborts_the_open_transaction():
    """A producer may bump its own epoch until another one takes over its transactional id."""
    world = World()
    begin_transaction(world)
    init = {"name": "x", "partition": 3, "offset": 1000}
    transaction = world.run_twice(StreamOp.PRODUCER, **init).transaction
    assert transaction.decided == transactions.ABORT
    world.write_markers(transaction)
    assert world.read_committed()[1] == [(transaction.producer, 0)]
    assert not world.append(batch([1], transaction.producer, transaction.epoch, 0, TRANSACTIONAL)).error
    init["producer"] = transaction.producer
    bumped = world.run_twice(StreamOp.PRODUCER, **init, epoch=transaction.epoch).transaction
    assert (bumped.producer, bumped.epoch) == (transaction.producer, transaction.epoch + 1), (
        "a retry bumps the epoch only once"
    )
    successor = world.run(StreamOp.PRODUCER, **init | {"producer": 0}).transaction
    for epoch in bumped.epoch, successor.epoch - 1:
        assert world.run(StreamOp.PRODUCER, **init, epoch=epoch).error == error_codes.INVALID_PRODUCER_EPOCH


def test_a_small_pulse_deletes_few_batches():
    world = World()
    world.append(*(batch([1]) for _ in range(10)))
    world.run(StreamOp.TRIM, offset=9)
    world.pulse(keys_max=3)
    assert world.row_kinds()[b"b"] == 7


def decide_new_transaction(world, *, commits):
    """Return the fields that identify the producer, and the decided transaction."""
    transaction = world.run(StreamOp.PRODUCER, name="id", offset=1000).transaction
    identity = {"name": "id", "producer": transaction.producer, "epoch": transaction.epoch}
    world.run(StreamOp.JOIN, **identity)
    return identity, world.run(StreamOp.DECIDE, **identity, offset=int(commits)).transaction


@pytest.mark.parametrize("commits", [True, False])
def test_a_decision_cannot_be_reversed_while_its_markers_are_written(commits):
    world = World()
    identity, decided = decide_new_transaction(world, commits=commits)
    assert world.run(StreamOp.DECIDE, **identity, offset=int(not commits)).error == error_codes.INVALID_TXN_STATE
    assert transactions.get_transaction("id", world.view) == decided


def test_a_fenced_producer_cannot_complete_a_transaction():
    world = World()
    identity, decided = decide_new_transaction(world, commits=True)
    world.run(StreamOp.PRODUCER, name="id")
    assert world.run(StreamOp.DONE, **identity, number=decided.number).error == error_codes.INVALID_PRODUCER_EPOCH
    assert transactions.get_transaction("id", world.view).decided == transactions.COMMIT


def test_the_timeout_of_a_producer_id_whose_epochs_ran_out_does_not_fence_its_successor(monkeypatch):
    monkeypatch.setattr(transactions, "EPOCH_MAX", 0)
    world = World()
    old, new = (world.run(StreamOp.PRODUCER, name="id").transaction for _ in range(2))
    assert new.producer != old.producer
    assert not world.run(StreamOp.EXPIRE, producer=old.producer).error
    assert transactions.get_transaction("id", world.view) == new


@pytest.mark.parametrize("leaves_gaps", [False, True])
def test_a_restore_that_an_earlier_release_has_logged_is_applied_as_it_was_then(leaves_gaps):
    world = World()
    world.append(batch([1, 2]))
    saved = world.view.pairs
    rows = RestoredRows(machine="stream", keys=saved, values=saved.values(), leaves_gaps=leaves_gaps)
    for wipe in (ShardWipe(batch_bytes=1 << 20), ShardWipe(restored=rows)):
        world.entry(Request(capability="reset", body=wipe.SerializeToString()))
    assert (world.view.pairs != saved) == leaves_gaps
    assert [gap.start for gap in world.query().gaps] == ([2] if leaves_gaps else [])
