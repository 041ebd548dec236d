"""The log entries of a reset: what they delete, what they keep, and what they shut out."""

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.stream import keys as stream_keys
from tenfold.node.replication.state_machine.wipe import ROW_COST_BYTES, has_completed
from tenfold.node.services.registry import discover_services
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.kv_pb2 import KvCommand, KvOp
from tenfold.proto.gen.lock_pb2 import LockAcquire
from tenfold.proto.gen.queue_pb2 import QueueOp
from tenfold.proto.gen.reset_pb2 import ShardWipe, ShardWipeResult, WipeMark
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp
from tenfold.proto.gen.txn_pb2 import DatabaseWipe, InFlight, Intent, Txn, TxnCommand, TxnOp
from tests.node.engines.database.store_world import StoreWorld
from tests.node.replication.state_machine.shard_world import ShardWorld

MARK = WipeMark(cluster_id=b"cluster", reset=3)
SEND = TxnOp(layer="queue", key=b"jobs", body=QueueOp(kind=QueueOp.SEND, queue="jobs", body=b"job").SerializeToString())


def wipe_shard(world):
    """Wipe in batches of two rows, with a restart after each, and return the number of entries."""
    command = ShardWipe(batch_bytes=2 * ROW_COST_BYTES, kept_prefixes=[b"kept/"], mark=MARK)
    for entries in range(1, 100):
        assert not has_completed(MARK, world.views["reset"])
        (outcome,) = world.entry(Request(capability="reset", body=command.SerializeToString()))
        world.restart()
        if ShardWipeResult.FromString(outcome.body).complete:
            return entries
    raise AssertionError("the wipe never ends")


def wipe_database(world, *, final=True, stale=None):
    """Wipe in batches of two rows, and return the number of commits."""
    wipe = Txn(step=Txn.WIPE, wipe=DatabaseWipe(rows_max=2, final=final, stale=stale))
    for commits in range(1, 100):
        result = world.txn(wipe)
        assert not result.code, result.message
        if result.wiped_in_commit:
            return commits
    raise AssertionError("the wipe never ends")


def count(world, table):
    return world.follower.reader(world.follower_view).sql(f"SELECT count(*) FROM {table}").get


@pytest.mark.parametrize("service", discover_services(DEFAULT).values(), ids=lambda service: service.name)
def test_every_state_machine_can_be_wiped(service):
    assert callable(service.machine().wipe)


def test_state_machines_are_emptied_in_batches_that_each_keep_the_invariants():
    world = ShardWorld(DEFAULT)
    names = [b"a", b"b", b"c", b"kept/lease", b"z"]
    world.kv(KvCommand(ops=[KvOp(key=name, value=b"1", ttl_ms=60_000) for name in names]))
    for lease in range(1, 7):  # two holders, each with two waiters
        acquire = LockAcquire(name=f"lock {lease % 2}", lease=lease, attempt=1, new_lease=True, ttl_ms=9000)
        acquire.wait_ms = 9000
        world.locked(acquire=acquire)
    ops = [StreamOp(kind=StreamOp.TOPIC, topic="events", partition=3), StreamOp(kind=StreamOp.PRODUCER)]
    ops += [StreamOp(kind=StreamOp.PARTITION, topic="events", partition=number) for number in range(3)]
    world.entry(Request(capability="stream", body=StreamCommand(ops=ops).SerializeToString()))

    assert wipe_shard(world) > 3
    assert [key.endswith(b"kept/lease") for key in world.views["kv"].pairs] == [True, True]  # with its expiry entry
    assert world.views["lock"].pairs == {}
    assert world.views["stream"].pairs.keys() - stream_keys.BATCH_SENTINELS == {stream_keys.PRODUCER_COUNTER}


def test_a_completed_pass_covers_only_earlier_ones_of_the_same_cluster():
    world = ShardWorld(DEFAULT)
    wipe_shard(world)
    view = world.views["reset"]
    assert has_completed(MARK, view)
    assert has_completed(WipeMark(cluster_id=b"cluster", reset=2, final=True), view)
    assert not has_completed(WipeMark(cluster_id=b"cluster", reset=3, final=True), view)
    assert not has_completed(WipeMark(cluster_id=b"restored", reset=1), view)


def test_the_tables_of_a_new_store_are_emptied_without_any_code():
    world = StoreWorld("queue")
    for _ in range(5):
        world.txn(Txn(ops=[SEND]))
    world.leader._leader.connection.sqlite.execute(
        "CREATE TABLE later(a, b, PRIMARY KEY(b, a)) WITHOUT ROWID; INSERT INTO later VALUES(1,2), (3,4), (5,6)"
    )
    assert wipe_database(world) > 3
    assert [count(world, table) for table in ("later", "message", "queue", "queue_length")] == [0, 0, 0, 0]


def test_an_outbox_entry_from_before_the_reset_is_not_delivered_after_it():
    source, target = StoreWorld("queue"), StoreWorld("queue")
    source.txn(Txn(ops=[SEND]))
    source.leader._leader.connection.application.enqueue_outbox(SEND)
    wipe_database(source, final=False)
    in_flight = source.follower.reader(source.follower_view).in_flight(7)
    assert (count(source, "outbox"), in_flight.outbox_numbers) == (0, {7: 1})

    wipe_database(target, stale=in_flight)
    target.txn(Txn(step=Txn.SEND, home=7, ops=[SEND], numbers=[1]))
    assert count(target, "message") == 0
    target.txn(Txn(step=Txn.SEND, home=7, ops=[SEND], numbers=[2]))
    assert count(target, "message") == 1


def test_a_transaction_that_was_prepared_before_the_reset_cannot_commit_after_it():
    primary, participant = StoreWorld("queue"), StoreWorld("queue")
    participant.txn(Txn(step=Txn.PREPARE, id=b"id", home=1, ops=[SEND]))
    wipe_database(participant, final=False)
    in_flight = participant.follower.reader(participant.follower_view).in_flight(2)
    assert in_flight == InFlight(intents=[Intent(id=b"id", home=1)])

    wipe_database(participant)
    wipe_database(primary, stale=in_flight)
    assert not primary.txn(Txn(id=b"id", shards=[2], ops=[SEND])).committed
    assert (count(primary, "message"), count(participant, "intent")) == (0, 0)


def test_a_client_cannot_wipe_a_database():
    command = TxnCommand(ops=[Txn(step=Txn.WIPE, wipe=DatabaseWipe(rows_max=1))])
    with pytest.raises(TenfoldError, match=r"ops\.step"):
        discover_services(DEFAULT)["txn"].command(command.SerializeToString(), 1, 1)
