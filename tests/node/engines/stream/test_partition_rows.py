"""The owner of a partition reads its rows without visiting those of other partitions."""

from tenfold.proto.gen.stream_group_pb2 import GroupAnswer, GroupOp, GroupQuery, GroupResult
from tenfold.proto.gen.txn_pb2 import TxnOp
from tests.node.engines.database.skewed_shard import Shard


class Group(Shard):
    def __init__(self):
        super().__init__()
        self.parts = self.run("BEAT", topics=[{"topic": "t", "partitions": 2}], silent_ms=1000).parts

    def run(self, kind, **fields):
        op = TxnOp(layer="stream", key=b"g", body=GroupOp(kind=kind, member="m", **fields).SerializeToString())
        return GroupResult.FromString(self.database.run_ops([op], self.now_ms)[0])

    def write(self, partition, values):
        rows = [{"name": name, "value": value} for name, value in values.items()]
        part = {"topic": "t", "partition": partition, "epoch": self.parts[partition].epoch, "rows": rows}
        assert not self.run("COMMIT", parts=[part]).lost

    def read(self, partition):
        query = TxnOp(key=b"g", body=GroupQuery(kind="ROWS", topic="t", partition=partition).SerializeToString())
        answer = GroupAnswer.FromString(self.database.store("stream").query(query, self.now_ms))
        return [(row.name, row.value) for row in answer.rows]


def test_the_index_has_the_rows_from_before_during_and_after_its_migration():
    group = Group()
    values = {b"%03d" % number: b"old" for number in range(250)}
    group.write(0, values)
    group.write(1, {b"001": b"other"})
    for step in range(8):
        changes = {b"%03d" % step: None, b"%03d" % (240 + step): b"replaced", b"000%d" % step: b"new"}
        group.write(0, changes)
        values |= changes
        assert group.read(0) == sorted((name, value) for name, value in values.items() if value)
        group.database.advance_migrations()
    assert not group.database.incomplete_migrations()
    assert group.read(1) == [(b"001", b"other")]
    group.run("FORGET")
    assert group.sql("SELECT count(*) FROM stream_partition_row").get == 0


def count_steps(other_rows):
    group, steps = Group(), []
    group.migrate()
    group.write(0, {b"%d" % number: b"v" for number in range(other_rows)})
    group.write(1, {b"last": b"v"})
    group.connection.set_progress_handler(lambda: steps.append(1) or False, 1)
    assert group.read(1) == [(b"last", b"v")]
    return len(steps)


def test_the_rows_of_other_partitions_cost_nothing():
    assert count_steps(500) == count_steps(50)
