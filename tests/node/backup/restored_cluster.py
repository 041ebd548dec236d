"""A restored cluster that has never run, and ways to read its state."""

from contextlib import closing, contextmanager

import pytest

from tenfold.cluster.local.layout import Layout
from tenfold.node.backup.file_format import Manifest, ShardHeading, write_backup
from tenfold.node.backup.restore import NewSize, restore_backup
from tenfold.node.backup.survivors import open_stopped_node
from tenfold.node.engines.database.connection import Connection
from tenfold.node.engines.database.pages import HEADER, HEADER_KEY, AppliedPages, PageStore
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.rocks_state import STATE_DIRECTORY, RocksState
from tenfold.node.storage.snapshot import PAIR
from tenfold.node.storage.view import ShardState, StateBatch
from tenfold.proto.gen.stream_pb2 import StreamTransaction

MANIFEST = Manifest(1, "00" * 16, 1, 1, [""], None, 1, None, used_protocols=["redis"])
APPLIED_INDEX = 7
LOST_COUNT = 1_000_000
"""How many numbers of any kind the original may have issued after the backup."""
TRANSACTION_ROW = (b"stream/iwriter", StreamTransaction(producer=1, number=3).SerializeToString())


@pytest.fixture
async def restored(tmp_path):
    """A restored cluster of one node and one shard, which has never run."""
    key, value = TRANSACTION_ROW
    with write_backup(tmp_path / "backup", MANIFEST) as writer, writer.section(ShardHeading(1, APPLIED_INDEX, 2, 900)):
        writer.write(PAIR.pack(len(key), len(value)) + key + value)
    layout = Layout(tmp_path / "cluster")
    await restore_backup(tmp_path / "backup", layout, NewSize(), report=lambda *progress: None)
    return layout


def cluster_id(layout):
    return bytes.fromhex(layout.read().cluster_id)


def stopped_node(layout):
    return open_stopped_node(layout.node_directory("n1"), cluster_id(layout), "n1")


@contextmanager
def shard_state(layout):
    with stopped_node(layout) as node:
        (replica,) = node.replicas()
    directory = layout.node_directory("n1") / STATE_DIRECTORY
    with closing(RocksState(directory, Identity(cluster_id(layout), "n1"))) as engine:
        yield ShardState(engine, 1, StateBatch(), replica.replica)


def read_last_numbers(restored):
    """Return the number of the last commit, and the last row id of each table."""
    with shard_state(restored) as state:
        view = state.view("txn")
        _, last_commit = HEADER.unpack(view.get(HEADER_KEY))
        with closing(Connection(Participant, PageStore(AppliedPages(view)), None, None)) as connection:
            return last_commit, dict(connection.sqlite.execute("SELECT name, seq FROM sqlite_sequence"))
