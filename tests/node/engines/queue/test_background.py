"""What a leader does for queues that nobody uses."""

import pytest

from tenfold.node.engines.background import local_sql
from tenfold.node.engines.database.background import complete_migrations
from tenfold.node.engines.queue.background import expire_messages
from tenfold.node.engines.queue.tables import GROUP_HEADS
from tenfold.proto.gen.queue_pb2 import QueueOp, QueueSettings
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp
from tests.node.cluster_world import first_replica

pytestmark = pytest.mark.virtual_time


async def fill(world, queue, **settings):
    create = QueueOp(kind=QueueOp.SET, queue=queue, about=QueueSettings(**settings).SerializeToString())
    sends = [QueueOp(queue=queue, group=str(number)) for number in range(5)]
    ops = [TxnOp(layer="queue", key=b"k", body=op.SerializeToString()) for op in (create, *sends)]
    assert (await world.call(world.request("txn", b"k", TxnCommand(ops=[Txn(ops=ops)])))).code == 0


async def test_an_idle_shard_deletes_only_its_expired_messages(world, monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.queue.store.DELETE_BATCH_MAX", 2)
    monkeypatch.setattr("tenfold.node.engines.queue.retention.QUEUES_PER_PAGE", 2)
    await fill(world, "fifo", kept_ms=500, fifo=True)
    await fill(world, "forever")
    await fill(world, "long", kept_ms=60_000)
    await fill(world, "standard", kept_ms=500)
    leader = await world.wait_for_leader()
    replica = first_replica(leader)
    await world.advance_time(1)
    await expire_messages(leader)
    assert dict(local_sql(replica)("SELECT * FROM queue_length")) == {"forever": 5, "long": 5}
    index = replica.state.applied_index
    await expire_messages(leader)
    assert replica.state.applied_index == index


async def test_an_idle_shard_completes_its_indexes(world, monkeypatch):
    monkeypatch.setattr("tenfold.node.engines.database.batched_migrations.KEYS_PER_BATCH", 2)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("tenfold.node.engines.queue.store.Store.batched_migrations", ())
        await fill(world, "fifo", fifo=True)
    leader = await world.wait_for_leader()
    assert not GROUP_HEADS.is_complete(local_sql(first_replica(leader)))
    await complete_migrations(leader)
    assert GROUP_HEADS.is_complete(local_sql(first_replica(leader)))
