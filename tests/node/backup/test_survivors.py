"""What a recovery finds on a stopped node whose log and state do not simply continue each other."""

import pytest

from tenfold.cluster.local.shard_survey import ShardSurvey, SurvivingReplica
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import Entry, HardState, SnapshotPoint
from tenfold.cluster.types import EntryKind
from tenfold.node.backup.file_format import read_backup, write_backup
from tenfold.node.backup.survivors import StoppedNode
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.log import ShardRound
from tenfold.node.storage.memory import MemoryDisk, MemoryState
from tenfold.node.storage.snapshot import PAIR
from tenfold.node.storage.view import ShardState, StateBatch
from tests.node.backup.sample import MANIFEST
from tests.node.storage.storage_world import CLUSTER, JOINT, VOTERS, OneLog, added

IDENTITY = Identity(CLUSTER, "n1")
PAIRS = PAIR.pack(5, 5) + b"kv/zz" + b"value"


@pytest.fixture
async def engine():
    """A state engine in which replica 11 of shard 1 has installed a snapshot at index 10 of term 2."""
    engine = MemoryState()
    sink = ShardState(engine, 1, StateBatch(), 11).begin_install()
    await sink.add(PAIRS)
    sink.commit(index=10, term=2, time_ms=0, configuration=VOTERS)
    return engine


async def test_a_state_without_a_log_is_saved_but_counts_for_no_majority(engine, tmp_path):
    node = StoppedNode("n1", engine, MemoryDisk(), IDENTITY)
    (replica,) = node.replicas()
    assert (replica.last_term, replica.last_index, replica.intact) == (2, 10, False)
    assert not ShardSurvey(1, [replica]).has_majority
    with write_backup(tmp_path / "backup", MANIFEST) as writer:
        node.copy_shard(1, writer)
    with read_backup(tmp_path / "backup") as reader:
        heading, data = next(reader.sections())
        assert (heading.applied_index, list(data)) == (10, [PAIRS])


async def test_entries_that_a_snapshot_has_replaced_are_not_recovered(engine):
    storage = OneLog()
    storage.append(ShardRound(1, 11, added(1, 15).entries, HardState(2), None))
    replicas = StoppedNode("n1", engine, storage.disk, IDENTITY).replicas()
    assert replicas == [SurvivingReplica("n1", 1, 11, last_term=2, last_index=10, configuration=VOTERS, intact=True)]


def test_an_uncommitted_configuration_decides_who_the_voters_are():
    storage = OneLog()
    storage.append(ShardRound(1, 11, [Entry(1, 1, EntryKind.CONFIG, JOINT.encode())], HardState(1), None))
    (replica,) = StoppedNode("n1", MemoryState(), storage.disk, IDENTITY).replicas()
    assert replica.configuration == JOINT


def test_neither_an_empty_learner_nor_a_log_without_its_snapshot_is_a_survivor():
    storage = OneLog()
    storage.log.begin(2, 21, Configuration(()), fresh=True)
    storage.append(ShardRound(1, 11, added(11).entries, HardState(1, 0, 10), SnapshotPoint(10, 1, VOTERS)))
    assert StoppedNode("n1", MemoryState(), storage.disk, IDENTITY).replicas() == []
