"""A partition enforces its topic's rules, for log entries that summarise their records."""

import pytest

from tenfold.cluster.formats.record_batches import GZIP, UNCOMPRESSED, check_records, pack
from tenfold.cluster.pieces import run_at_once
from tenfold.node.engines.database.discards import list_discards
from tenfold.proto.gen.stream_group_pb2 import GroupOp, GroupRow
from tenfold.proto.gen.stream_pb2 import StreamConfig, StreamOp, StreamSettings
from tenfold.proto.gen.txn_pb2 import Txn, TxnOp
from tests.node.engines.database.store_world import StoreWorld
from tests.node.engines.stream.machine_world import World, batch


def configure(world, **settings):
    world.run(StreamOp.PARTITION, data=StreamSettings(**settings).SerializeToString(), number=1)


@pytest.mark.parametrize("codec", [UNCOMPRESSED, GZIP])
def test_the_summary_has_the_range_of_the_timestamps_and_notices_a_missing_key(codec):
    records = [(500, b"k", b"", ()), (-1, b"k", b"", ()), (3, b"", b"", ()), (4000, b"k", b"", ())]
    summary = run_at_once(check_records(pack(records, codec=codec)))
    assert (summary.earliest_ms, summary.latest_ms, summary.lacks_key) == (3, 4000, False)
    assert run_at_once(check_records(pack([*records, (1, None, b"", ())], codec=codec))).lacks_key


def test_a_new_rule_binds_neither_an_old_log_entry_nor_the_retry_of_a_stored_batch():
    world = World()
    stored, keyless = batch([1], producer=7, epoch=0, sequence=0), batch([1])
    summary = run_at_once(check_records(keyless))
    world.run(StreamOp.APPEND, data=stored, records=summary)
    configure(world, compacted=True)
    assert "without a key" in world.run(StreamOp.APPEND, data=keyless, records=summary).refusal.message
    assert not world.run(StreamOp.APPEND, data=stored, records=summary).error
    assert world.run(StreamOp.APPEND, data=keyless).offset == 1


def test_a_delivered_record_that_is_too_large_is_counted_as_discarded():
    streams, groups = World(), StoreWorld("stream")
    configure(streams, configs=[StreamConfig(name="max.message.bytes", value="100")])
    groups.leader.view_of = lambda service: streams.view
    rows = [GroupRow(name=b"k", value=value, topic="t") for value in (bytes(100), b"small")]
    op = TxnOp(layer="stream", key=b"t-0", body=GroupOp(kind=GroupOp.APPEND, rows=rows).SerializeToString())
    assert not groups.txn(Txn(step=Txn.SEND, home=2, numbers=[1], ops=[op])).code
    assert [b"small" in body for _, _, body in groups.leader.puts] == [True]
    assert [row[:2] for row in list_discards(groups.follower.reader(groups.follower_view).sql)] == [("topic t", 1)]
