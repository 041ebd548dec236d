"""A snapshot of all data of a one-node cluster, kept in the node's memory. See docs/internals/backup.md.

A restore is a reset with one more step, which writes the saved rows back with ordinary log entries.

Keys keep their versions. Kafka's sequence numbers are left out, because a connected producer has moved on. Chunk files
are pinned until the snapshot is discarded. After a restore, all search documents are searchable, even those that had
not been refreshed, and ZooKeeper's watches have seen only the deletion.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from types import ModuleType

from tenfold.cluster import extensions
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.extensions import Part
from tenfold.cluster.limits import MIB
from tenfold.cluster.types import META_SHARD, SHARD_DATABASE
from tenfold.node.engines.database.saved_tables import read_rows
from tenfold.node.engines.holdings import LEASE_MS_MAX
from tenfold.node.engines.host import EngineHost
from tenfold.node.engines.reset.contents import find_data_in_machine
from tenfold.node.engines.reset.hook import Lifetime, NotRestorable, SavedState
from tenfold.node.engines.reset.shards import commit_as_leader, database_machine
from tenfold.node.engines.reset.survey import ShardSurvey
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.engines.two_phase_commit.recovery import finish_now
from tenfold.node.late_imports import load_module
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.wipe import RESET_SERVICE, in_batches
from tenfold.proto.gen.reset_pb2 import RestoredRows, ShardWipe
from tenfold.proto.gen.txn_pb2 import TableRows, Txn, TxnCommand, TxnResults

SHARD_BYTES_MAX = 64 * MIB
STEADY_MS_MIN = LEASE_MS_MAX
"""Nothing may expire this soon after a restore, because a run would then depend on the snapshot's age."""
SETTLE_ROUNDS_MAX = 100
META_SERVICE = "meta"
"""Every replica has this state machine, but only the metadata shard uses it."""


@dataclass
class SavedShard:
    """A shard's rows, in batches that each fit a log entry."""

    tables: list[TableRows]
    machines: list[RestoredRows]


class DataSnapshot:
    """The saved shards, and by the name of its reset hook what each service has saved besides."""

    def __init__(self, host: EngineHost) -> None:
        self.states: dict[str, SavedState] = {}
        self._host = host
        self._shards: dict[int, SavedShard] = {}
        self._lifetime = Lifetime()
        self._taken_at_s = time.monotonic()

    async def take(self) -> None:
        """Save the data, which clients must not change meanwhile. Raises NotRestorable."""
        host = self._host
        surveyors = [await load_module(name) for name in extensions.modules(Part.ENGINE, "snapshot").values()]
        try:
            await self._settle()
            wall_ms = host.node.ports.clock.wall_ms()
            for replica in self._replicas():
                self._shards[replica.shard] = _save_shard(replica, surveyors, self._lifetime, wall_ms)
            self.require_steady()
            for name, hook in list(host.reset_hooks.items()):
                if (state := await hook.save(self._lifetime)) is not None:
                    self.states[name] = state
            self.require_steady()
        except BaseException:
            self.discard()
            raise

    def require_steady(self) -> None:
        """Raise NotRestorable if some of the data would change by itself soon after a restore."""
        remaining_ms = self._lifetime.duration_ms - (time.monotonic() - self._taken_at_s) * 1000
        if remaining_ms <= STEADY_MS_MIN:
            raise NotRestorable(f"{self._lifetime.change} within {STEADY_MS_MIN // 60_000} minutes")

    async def restore(self) -> None:
        """Put the data back into the emptied cluster. Raises NotRestorable or TenfoldError."""
        hooks = list(self._host.reset_hooks.values())
        replicas = self._replicas()
        await asyncio.gather(*(state.prepare() for state in self.states.values()))
        # The databases come first, because a key may start a task that reads them, such as the sync of a search index.
        await asyncio.gather(*(_restore_tables(replica, self._shards[replica.shard].tables) for replica in replicas))
        for replica in replicas:
            async with AsyncExitStack() as stack:
                for hook in hooks:
                    await stack.enter_async_context(hook.wiping_shard(replica))
                for rows in self._shards[replica.shard].machines:
                    await commit_as_leader(replica, replica.core.term, RESET_SERVICE, ShardWipe(restored=rows))
        await asyncio.gather(*(hook.drop_caches() for hook in hooks))  # They may have seen the empty shards.
        for state in self.states.values():
            await state.restore()

    def discard(self) -> None:
        for state in self.states.values():
            state.discard()

    async def _settle(self) -> None:
        """Deliver the outboxes and resolve the prepared transactions."""
        for _ in range(SETTLE_ROUNDS_MAX):
            if not any([await finish_now(replica, self._host.client) for replica in self._replicas()]):
                return
        raise NotRestorable("clients are still writing")

    def _replicas(self) -> list[Replica]:
        shards = self._host.node.shards
        replicas = [replica for replica in shards.led_replicas() if replica.shard != META_SHARD]
        if sum(replica.clock.running for replica in replicas) != shards.data_shards:
            raise NotRestorable("a shard has no leader")
        return replicas


def _save_shard(replica: Replica, surveyors: Sequence[ModuleType], lifetime: Lifetime, wall_ms: int) -> SavedShard:
    survey = ShardSurvey(replica, lifetime, wall_ms)
    for surveyor in surveyors:
        surveyor.survey(survey)
    unsupported = replica.applier.machines.keys() - survey.rows_by_machine.keys() - {SHARD_DATABASE, META_SERVICE}
    if unsaved := [name for name in unsupported if find_data_in_machine(replica, name)]:
        raise NotRestorable(f"these services have no snapshots: {', '.join(sorted(unsaved))}")
    saved = SavedShard([], [])
    size = 0
    for batch in _read_batches(replica, survey):
        size += batch.ByteSize()
        if size > SHARD_BYTES_MAX:
            raise NotRestorable(f"a shard has more than {SHARD_BYTES_MAX // MIB} MiB of data")
        if isinstance(batch, TableRows):
            saved.tables.append(batch)
        else:
            saved.machines.append(batch)
    return saved


def _read_batches(replica: Replica, survey: ShardSurvey) -> Iterator[TableRows | RestoredRows]:
    for name, rows in survey.rows_by_machine.items():
        for batch in in_batches(rows):
            keys, values = zip(*batch, strict=True)
            yield RestoredRows(machine=name, keys=keys, values=values, leaves_gaps=True)
    machine = database_machine(replica)
    view = replica.state.view(SHARD_DATABASE)
    if machine.used(view):
        database: Participant = machine.reader(view)
        if database.unusable:
            raise NotRestorable(database.unusable)
        for table in database.snapshot_tables():
            yield from read_rows(database.sql, table)


async def _restore_tables(replica: Replica, batches: list[TableRows]) -> None:
    if not batches:
        return
    steps = [*(Txn(step=Txn.RESTORE, restored=rows) for rows in batches), Txn(step=Txn.RESTORE)]
    # Small tables share a log entry.
    for group in in_batches((step, step.restored.rows) for step in steps):
        remaining = [step for step, _ in group]
        while remaining:
            reply = await commit_as_leader(replica, replica.core.term, SHARD_DATABASE, TxnCommand(ops=remaining))
            results = TxnResults.FromString(reply).ops
            for result in results:
                if result.code:
                    raise TenfoldError(Code(result.code), result.message)
            # The leader runs a command only until its time is up, and leaves the other steps to the caller.
            remaining = remaining[len(results) :]
