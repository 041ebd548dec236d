"""The state machine of streams on an in-memory view."""

from collections import Counter

from tenfold.cluster.formats.record_batches import pack, read_header, txn_marker
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.stream import transactions
from tenfold.node.engines.stream.keys import BATCH_SENTINELS
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.stream_pb2 import StreamCommand, StreamOp, StreamQuery, StreamResult
from tests.node.replication.state_machine.shard_world import ShardWorld


def batch(times, producer=-1, epoch=-1, sequence=-1, attributes=0):
    data = pack([(time_ms, None, None, ()) for time_ms in times], producer=(producer, epoch, sequence))
    return data[:22] + bytes([attributes]) + data[23:]


class World(ShardWorld):
    """A shard with the partition `t-0`. Its follower reloads its state before every command."""

    def __init__(self):
        super().__init__(DEFAULT)
        self.machine = self.applier.machines["stream"]
        self.view = self.views["stream"]
        self.time_ms = 0
        self.run(StreamOp.PARTITION)

    def commit(self, *ops):
        self.follower.load()
        request = Request(capability="stream", body=StreamCommand(ops=ops).SerializeToString())
        return StreamResult.FromString(self.entry(request)[0].body).ops

    def run(self, kind, **fields):
        return self.commit(StreamOp(**{"kind": kind, "topic": "t"} | fields))[0]

    def run_twice(self, kind, **fields):
        """Run an operation twice, as after a lost response, and return the second result."""
        self.run(kind, **fields)
        return self.run(kind, **fields)

    def append(self, *batches):
        return self.commit(*(StreamOp(kind=StreamOp.APPEND, topic="t", data=data) for data in batches))[-1]

    def query(self, kind=StreamQuery.READ, **fields):
        return self.applier.query("stream", StreamQuery(kind=kind, **{"topic": "t", "bytes_max": 1 << 20} | fields))

    def run_retention(self):
        """Pulse until nothing is due, and return the partition's start offset after each pulse."""
        starts = []
        while (due_ms := self.machine.due_ms()) is not None and due_ms <= self.time_ms:
            self.pulse()
            starts.append(self.query().start)
        return starts

    def row_kinds(self):
        """Count the stored rows by their kind."""
        return Counter(key[:1] for key in self.view.pairs if key not in BATCH_SENTINELS)

    def write_markers(self, decided_transaction):
        assert decided_transaction.decided
        identity = {
            "producer": decided_transaction.producer,
            "epoch": decided_transaction.epoch,
            "number": decided_transaction.number,
        }
        commits = decided_transaction.decided == transactions.COMMIT
        data = txn_marker(1, decided_transaction.producer, decided_transaction.epoch, commits=commits)
        for part in decided_transaction.parts:
            where = {"topic": part.topic, "partition": part.partition, "name": part.name}
            self.run_twice(StreamOp.MARK, **identity, **where, offset=int(commits), data=data)
        self.run_twice(StreamOp.DONE, name=decided_transaction.name, **identity)

    def read_committed(self, offset=0):
        """Return the base offsets and the aborted transactions that a read_committed Fetch reports."""
        partition = self.machine.partition(b"t-0", self.view)
        batches = partition.read(offset, 1 << 20, self.view, committed=True)
        return base_offsets(batches), partition.aborted_transactions(offset, batches, self.view)


def base_offsets(batches):
    return [read_header(data).base_offset for data in batches]
