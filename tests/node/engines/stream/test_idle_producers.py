"""The rows of a producer are deleted after a week without use, unless its transaction is unfinished."""

from tenfold.cluster.formats.record_batches import TRANSACTIONAL
from tenfold.node.engines.stream import idle_producers, keys
from tenfold.node.engines.stream.idle_producers import IDLE_MS_MAX, plan_step
from tenfold.proto.gen.stream_pb2 import StreamOp
from tests.node.engines.stream.machine_world import World, batch


def run_pass(world, after_ms=0):
    world.time_ms += after_ms
    start = b""
    while start is not None:
        ops, start = plan_step(start, world.time_ms, world.view)
        world.commit(*ops)


def test_only_the_producers_that_stayed_idle_are_forgotten(monkeypatch):
    monkeypatch.setattr(idle_producers, "ROWS_PER_STEP", 2)
    world = World()
    world.append(*(batch([1], producer, 0, 0) for producer in (1, 2, 3)))
    run_pass(world)
    run_pass(world, IDLE_MS_MAX - 1)
    assert world.row_kinds()[keys.PRODUCER_STATE] == 3
    active = batch([1], 2, 0, 1)
    offset = world.append(active).offset
    run_pass(world, 1)
    assert (world.row_kinds()[keys.PRODUCER_STATE], world.row_kinds()[keys.IDLE_MARK]) == (1, 1)
    assert world.append(active).offset == offset, "a retry is still recognised"
    world.run(StreamOp.DROP)
    run_pass(world)
    assert not world.row_kinds()


def test_an_open_transaction_keeps_its_rows():
    world = World()
    transaction = world.run(StreamOp.PRODUCER, name="id", partition=1, offset=1000).transaction
    identity = {"name": "id", "producer": transaction.producer, "epoch": transaction.epoch}
    world.run(StreamOp.JOIN, **identity)
    world.append(batch([1], transaction.producer, transaction.epoch, 0, TRANSACTIONAL))
    producer_kinds = {keys.TRANSACTION, keys.TRANSACTIONAL_ID, keys.PRODUCER_STATE}
    for _ in range(2):
        run_pass(world, IDLE_MS_MAX)
    assert producer_kinds <= world.row_kinds().keys()
    world.write_markers(world.run(StreamOp.DECIDE, **identity, offset=1).transaction)
    for _ in range(2):
        run_pass(world, IDLE_MS_MAX)
    assert not {*producer_kinds, keys.PARTITION_MARKER, keys.IDLE_MARK} & world.row_kinds().keys()
