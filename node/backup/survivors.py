"""Finds out what is left of each shard on the surviving nodes, and reads it from the folder of a stopped node.

`tenfold recover` uses this after a cluster has lost a majority for good. A replica consists of its Raft *log* and its
*state*, which is its applied data in the node's RocksDB database (the *engine*). The state's *header* records the id of
the replica and the last entry that it has applied. A *quarantined* replica is one that was found to be corrupt, and
therefore neither votes nor serves.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from typing import NamedTuple

from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local.lost_shards import LOG_MISSING
from tenfold.cluster.ports import ReadView
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.raft.messages import NOBODY, Entry
from tenfold.cluster.types import EntryKind
from tenfold.node.backup.file_format import BackupWriter, ShardHeading
from tenfold.node.backup.freeze import has_quorum
from tenfold.node.placement import cluster_map
from tenfold.node.replication.state_machine.applier import Applier
from tenfold.node.replication.state_machine.interface import EffectMismatch
from tenfold.node.services.registry import discover_services
from tenfold.node.storage import evidence
from tenfold.node.storage.disk import RealDisk, boot_id
from tenfold.node.storage.identity import Identity, MirroredFile
from tenfold.node.storage.layout import HEADERS, data_prefix, prefix_end, read_header, shard_of
from tenfold.node.storage.recovery import Recovery
from tenfold.node.storage.replay import ShardReplay
from tenfold.node.storage.rocks_state import STATE_DIRECTORY, RocksState
from tenfold.node.storage.snapshot import PAIR
from tenfold.node.storage.view import NodeState, ShardState, StateBatch, with_overlay
from tenfold.proto.gen import node_pb2
from tenfold.proto.gen.meta_pb2 import ShardMap


@dataclass(frozen=True, slots=True)
class SurvivingReplica:
    """A copy of a shard. One that is not `intact` is quarantined: its log can be used only up to the damage."""

    node: str
    shard: int
    replica: int
    """The replica's id in the shard's Raft group."""
    last_term: int
    last_index: int
    configuration: Configuration
    intact: bool


class ShardSurvey(NamedTuple):
    """All surviving copies of one shard."""

    shard: int
    replicas: list[SurvivingReplica]

    @property
    def newest(self) -> SurvivingReplica | None:
        """The copy with the most up-to-date log, by Raft's election rule. None if nothing is left.

        An intact copy wins a tie, because a quarantined one may list no voters for `has_majority` to count.
        """
        return max(self.replicas, key=attrgetter("last_term", "last_index", "intact"), default=None)

    @property
    def has_majority(self) -> bool:
        """Whether enough intact replicas are left to elect a leader. If so, no acknowledged write is lost."""
        newest = self.newest
        if newest is None:
            return False
        intact = {replica.replica for replica in self.replicas if replica.intact}
        return has_quorum(intact, newest.configuration.voters, newest.configuration.outgoing)


def survey_shards(shard_count: int, replicas: Iterable[SurvivingReplica]) -> list[ShardSurvey]:
    """Group replicas by shard. The result has the metadata shard, 0, and then the `shard_count` data shards."""
    surveys = [ShardSurvey(shard, []) for shard in range(shard_count + 1)]
    for replica in replicas:
        surveys[replica.shard].replicas.append(replica)
    return surveys


def replicas_of_running_node(status: node_pb2.StatusReply) -> list[SurvivingReplica]:
    """Return the replicas that a node reports, except those that have no log or know of no voters yet.

    A quarantined one has the index 0, because only its files show how much is left.

    The status lacks the term of a replica's last entry, so the current term stands in for it. That can make a stale
    log look newest, so the result serves only as a preview. A recovery chooses its copies after stopping the nodes.
    """
    return [
        SurvivingReplica(
            node=status.node,
            shard=replica.shard,
            replica=replica.replica,
            last_term=replica.term,
            last_index=replica.last_index,
            configuration=Configuration(tuple(replica.voters), outgoing=tuple(replica.outgoing)),
            intact=not replica.quarantine,
        )
        for replica in status.replicas
        if replica.voters or replica.quarantine not in ("", LOG_MISSING)
    ]


class StoppedNode:
    """The log and the state of a node that is not running. Its data is only read. Get one from `open_stopped_node`."""

    def __init__(self, node: str, engine: RocksState, disk: RealDisk, identity: Identity) -> None:
        self._node = node
        self._engine = engine
        self._headers = {shard_of(key): read_header(value, shard_of(key)) for key, value in engine.scan(*HEADERS)}
        applied = NodeState(engine).durable_applied
        self._logs = Recovery(disk, identity, applied).run().shards
        """Each shard's log, as replayed from the node's write-ahead log."""
        self._damaged_logs = Recovery(disk, identity, applied, evidence.DIRECTORY).run().shards
        """The same from the segments that the node copied aside when it found damage, and may have deleted since."""

    def replicas(self) -> list[SurvivingReplica]:
        """Return the replicas from which anything can be recovered."""
        replicas = map(self._describe_replica, sorted({*self._headers, *self._logs}))
        return [replica for replica in replicas if replica is not None]

    def _open_state(self, shard: int, batch: StateBatch) -> ShardState:
        """Return a shard's state, whose replica id is NOBODY if it has no header. Writes go only to `batch`."""
        header = self._headers.get(shard)
        return ShardState(self._engine, shard, batch, header.replica if header is not None else NOBODY)

    def _unapplied_entries(self, state: ShardState) -> list[Entry] | None:
        """Return the log entries that follow the state. There are none if a snapshot has replaced the log.

        A quarantined replica offers the entries before the damage. Return None if no log is usable.
        """
        replay = self._logs.get(state.shard)
        if replay is None:
            return None
        entries = self._entries_after(state, replay)
        copy = self._damaged_logs.get(state.shard)
        if replay.log.quarantine and copy is not None and copy.log.replica == replay.log.replica:
            entries = max(entries or [], self._entries_after(state, copy) or [], key=len)
        if replay.log.quarantine and entries:
            trial = self._open_state(state.shard, StateBatch())
            with suppress(EffectMismatch):  # The damage may be in the state.
                _apply(entries, trial)
            entries = entries[: trial.applied_index - state.applied_index]
        return None if replay.log.quarantine and not entries else entries

    @staticmethod
    def _entries_after(state: ShardState, replay: ShardReplay) -> list[Entry] | None:
        """Return the entries that follow the state, or None if the log is another replica's or starts too late."""
        log = replay.log
        is_same_replica = state.replica in (NOBODY, log.replica)  # Any log may continue a state without a header.
        if not is_same_replica or log.base_index > state.applied_index:
            return None
        terms = {log.base_index: log.base_term, **{entry.index: entry.term for entry in replay.entries}}
        if terms.get(state.applied_index) != state.applied_term:
            return []  # The state is from a snapshot that replaced this log.
        return [entry for entry in replay.entries if entry.index > state.applied_index]

    def _describe_replica(self, shard: int) -> SurvivingReplica | None:
        """Describe the node's replica of `shard`, or return None if it is empty."""
        state = self._open_state(shard, StateBatch())
        entries = self._unapplied_entries(state)
        if entries is None:
            return self._describe_without_log(state)
        log = self._logs[shard].log
        # The newest configuration counts: the last in the entries, else the state's, else the one stored with the log.
        configuration = state.configuration or log.configuration
        for entry in entries:
            if entry.kind == EntryKind.CONFIG:
                configuration = Configuration.decode(entry.payload)
        if not configuration.voters and not state.applied_index and not entries:
            return None  # A learner that has received nothing.
        last_term = entries[-1].term if entries else state.applied_term
        last_index = entries[-1].index if entries else state.applied_index
        return SurvivingReplica(
            self._node, shard, log.replica, last_term, last_index, configuration, intact=not log.quarantine
        )

    def _describe_without_log(self, state: ShardState) -> SurvivingReplica | None:
        """Describe a replica whose log is unusable by its state alone, or return None if it has applied nothing."""
        if not state.applied_index:
            return None
        return SurvivingReplica(
            node=self._node,
            shard=state.shard,
            replica=state.replica,
            last_term=state.applied_term,
            last_index=state.applied_index,
            configuration=Configuration(voters=()),
            intact=False,
        )

    def _replay(self, shard: int, batch: StateBatch) -> ShardState:
        """Return a shard's state with all entries of its log applied to `batch`.

        That includes entries that this replica does not know to be committed, because the lost leader may have
        acknowledged them.
        """
        state = self._open_state(shard, batch)
        _apply(self._unapplied_entries(state) or [], state)
        return state

    def database(self, shard: int) -> ReadView:
        """Return the pages of the shard's SQLite database, as a recovery would save them."""
        return self._replay(shard, StateBatch()).view("txn")

    def copy_shard(self, shard: int, writer: BackupWriter) -> None:
        """Add a shard to a backup, with its whole log applied."""
        batch = StateBatch()
        state = self._replay(shard, batch)
        prefix = data_prefix(shard, state.generation)
        pairs = with_overlay(self._engine, batch, prefix, prefix_end(prefix))
        with writer.section(ShardHeading(shard, state.applied_index, state.applied_term, state.time_ms)):
            for chunk in _encode_chunks((key[len(prefix) :], value) for key, value in pairs):
                writer.write(chunk)


def _apply(entries: Iterable[Entry], state: ShardState) -> None:
    """Apply entries to the state's batch. Raises EffectMismatch at the first one that does not fit."""
    machines = {name: service.machine() for name, service in discover_services(DEFAULT).items()}
    applier = Applier(state.shard, machines, DEFAULT)
    applier.load(state.view, state.time_ms)
    for entry in entries:
        applier.apply(entry, want_results=False)
        state.set_applied(entry.index, entry.term, applier.time_ms)


def _encode_chunks(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Encode keys and values like the chunks of a Raft snapshot."""
    chunk = bytearray()
    for key, value in pairs:
        chunk += PAIR.pack(len(key), len(value)) + key + value
        if len(chunk) >= DEFAULT.snapshot_chunk_bytes:
            yield bytes(chunk)
            chunk.clear()
    if chunk:
        yield bytes(chunk)


def read_last_map(directory: Path, identity: Identity) -> ShardMap | None:
    """Return the newest shard map that a stopped node has stored. Raises StorageFailed if both copies are damaged."""
    with closing(RealDisk(directory)) as disk:
        body = MirroredFile(disk, cluster_map.PATH).peek(identity)
    return None if body is None else ShardMap.FromString(body)


@contextmanager
def open_stopped_node(directory: Path, cluster_id: bytes, node: str) -> Iterator[StoppedNode]:
    """Open a node's folder. Raises StorageFailed if it is damaged or in use, or ForeignFile if another node owns it."""
    with ExitStack() as stack:
        disk = RealDisk(directory)
        stack.callback(disk.close)
        engine = RocksState(directory / STATE_DIRECTORY, Identity(cluster_id, node))
        stack.callback(engine.close)
        yield StoppedNode(node, engine, disk, Identity(cluster_id, node, boot_id()))
