"""Orders the writes of a persisted keyspace and all other writes to the same keys of the key-value store.

A write is *external* if it does not come from the keyspace: a key-value client or a transaction across services sent
it. Neither side may overwrite a value that it has not seen:

1. Before an external write is queued, the keyspace flushes its earlier writes to those keys.
2. The keys are then *busy* until the write is applied or can no longer be, and later Redis writes to them wait.
3. When the store's change feed reports the write, the keys leave memory.

Scripts, commands across nodes and commands on a thread read a key long before they write it. An external write to that
key is refused in the meantime, and its client retries. The commit of a transaction is refused too if its prepared
operations cannot be read, because its keys are then unknown.

A key of the store is called a name here, to distinguish it from a Redis key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Protocol, cast

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.raft.messages import Ready
from tenfold.node.engines.cache.memory.load_leases import LoadLeases
from tenfold.node.engines.cache.persistence.flush import Flush
from tenfold.node.engines.database.machine import SqlMachine
from tenfold.node.engines.kv.machine import EXPIRED_EVENT
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.node.replication.hook import ReplicaHook
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.state_machine.feed import Changes
from tenfold.node.replication.tickets import Proposal
from tenfold.proto.gen.txn_pb2 import Txn, TxnCommand, TxnOp

# Protobuf enum lookups are slow, and every transaction needs these.
PREPARE = Txn.PREPARE
FINISH = Txn.FINISH

ServiceChanges = tuple[str, Changes]
"""As the change feed reports them: the name of a service, such as "kv", and its changes in one log entry."""


class OrderedKeyspace(Protocol):
    """The part of `PersistedKeyspace` that the ordering uses."""

    db: int
    store_prefix: bytes
    busy_keys: Counter[bytes]
    is_write_back: bool
    dirty: dict[bytes, None]
    flushes_in_flight: list[Flush]
    load_leases: LoadLeases

    def flush(self) -> None: ...

    def latest_flush_of(self, keys: Iterable[bytes]) -> Flush | None: ...

    def mark_busy(self, keys: list[bytes]) -> None: ...

    def release_busy_keys(self, keys: list[bytes]) -> None: ...

    def invalidate_if_stale(self, key: bytes, index: int) -> None: ...


class WriteOrdering(ReplicaHook):
    """Follows the proposals and the applied changes of a shard's leader, for one keyspace."""

    def __init__(self, space: OrderedKeyspace, replica: Replica, locks: Collection[tuple[int, bytes]]) -> None:
        """`locks` always holds the locked keys of the shard, each with its database.

        Raises TenfoldError, without any effect, if the keys of a commit in flight cannot be read.
        """
        self._space = space
        self._replica = replica
        self._locks = locks
        self._external_writes: Counter[bytes] = Counter()
        """The part of the keyspace's `busy_keys` that external writes account for."""
        self._is_proposing = False  # True only within `propose_own`.
        self._abandoned: dict[Proposal, list[bytes]] = {}
        """The external writes that may still be applied although their calls have ended, with their busy keys."""
        in_flight = replica.proposals.unapplied()  # A keyspace is created only by its first command.
        self._admitted = {proposal: self._keys_written_by(proposal) for proposal in in_flight}
        """The keys of each external write that `on_proposal` has yet to see. That method could not report an error."""
        replica.applier.feed.listeners.append(self._on_applied)
        replica.hooks.append(self)
        for proposal in in_flight:
            self.on_proposal(proposal)

    def close(self) -> None:
        """Stop following the replica. It may be called again."""
        with suppress(ValueError):
            self._replica.applier.feed.listeners.remove(self._on_applied)
            self._replica.hooks.remove(self)
        while self._abandoned:
            self._release(self._abandoned.popitem()[1])

    def propose_own(self, proposal: Proposal) -> None:
        """Submit a proposal of the keyspace, so that it is not taken for an external write."""
        self._is_proposing = True
        try:
            self._replica.propose(proposal)
        finally:
            self._is_proposing = False

    def before_step(self) -> None:
        """Let the buffered writes join the replica's round, unless they wait for the write-back timer."""
        self._admitted.clear()  # Another hook has refused any that remain.
        if not self._space.is_write_back:
            self._space.flush()

    def prepare_for(self, proposal: Proposal) -> str:
        """Find the keys of an external write, and return why it must be refused for now, or ""."""
        if self._is_proposing:
            return ""
        try:
            keys = self._keys_written_by(proposal)
        except TenfoldError as error:
            return f"the cache cannot read the keys of a prepared transaction: {error.message}"
        if not keys:
            return ""
        if refusal := self._flush_earlier_writes(keys):
            return refusal
        if (self._space.busy_keys or self._locks) and any(map(self._is_held_by_command, keys)):
            return "a script or a long command of the cache is using the same key"
        self._admitted[proposal] = keys
        return ""

    def _flush_earlier_writes(self, keys: list[bytes]) -> str:
        """Flush the keyspace's writes to the keys of an external write. Return why that has failed, or "".

        Write-back has acknowledged them already. If one cannot be queued now, it would later undo the external write,
        which is therefore refused. A transaction cannot overtake a queued flush, because a leader proposes its whole
        queue before it runs one.
        """
        space = self._space
        if not space.dirty.keys().isdisjoint(keys):
            space.flush()
        if space.is_write_back and any(flush.is_delayed(key) for flush in space.flushes_in_flight for key in keys):
            return "the cache is still storing an earlier write of the same key"
        return ""

    def _is_held_by_command(self, key: bytes) -> bool:
        return (self._space.db, key) in self._locks or self._space.busy_keys[key] > self._external_writes[key]

    def on_proposal(self, proposal: Proposal) -> None:
        """Before an external write is queued, make later commands on its keys wait."""
        if not (keys := self._admitted.pop(proposal, None)):
            return
        space = self._space
        space.load_leases.revoke(*keys)  # The feed does not report the deletion of a missing key.
        if space.is_write_back:
            for key in keys:
                if (flush := space.latest_flush_of([key])) is not None:
                    flush.later_writes.append((key, proposal))
        space.mark_busy(keys)
        self._external_writes.update(keys)
        proposal.latch.future.add_done_callback(lambda _: self._release_if_settled(proposal, keys))

    def on_stepped(self, ready: Ready | None) -> None:
        """Release the keys of the abandoned writes that have expired in the queue."""
        self._check_abandoned()

    def after_slice(self) -> None:
        """Release the keys of the abandoned writes that have been applied."""
        self._check_abandoned()

    def _check_abandoned(self) -> None:
        if self._abandoned:
            abandoned, self._abandoned = self._abandoned, {}
            for proposal, keys in abandoned.items():
                self._release_if_settled(proposal, keys)

    def _release_if_settled(self, proposal: Proposal, keys: list[bytes]) -> None:
        """Release a write's keys, unless it may still be applied. A retry of its call would then be acknowledged."""
        may_be_applied = proposal.outcome is None or proposal.index in self._replica.proposals.in_log
        if may_be_applied and self in self._replica.hooks:
            self._abandoned[proposal] = keys
        else:
            self._release(keys)

    def _release(self, keys: list[bytes]) -> None:
        self._external_writes -= Counter(keys)
        self._space.release_busy_keys(keys)

    def _keys_written_by(self, proposal: Proposal) -> list[bytes]:
        """Return the keys of the keyspace that a proposal may write. Raises TenfoldError if they cannot be read."""
        names: Iterable[bytes] = proposal.writes or ()
        if isinstance(proposal.command, TxnCommand):
            names = [op.key for step in proposal.command.ops for op in self._applied_by(step) if op.layer == "kv"]
        prefix = self._space.store_prefix
        return [name[len(prefix) :] for name in names if name.startswith(prefix)]

    def _applied_by(self, step: Txn) -> Iterable[TxnOp]:
        """Return the operations that take effect in one step of a transaction."""
        if step.step != FINISH:
            return () if step.step == PREPARE else step.ops
        if not step.committed:
            return ()
        machine = cast("SqlMachine", self._replica.applier.machines["txn"])
        view = self._replica.state.view("txn")
        # A transaction commits only after its intent was applied, so the applied state is recent enough.
        return machine.read(view, lambda database: cast("Participant", database).prepared_ops(step.id))

    def _on_applied(self, index: int, changes_by_service: list[ServiceChanges]) -> None:
        """Drop from memory the keys that external writes have changed in the log entry `index`."""
        space = self._space
        local_names: set[bytes] = set()
        for flush in space.flushes_in_flight:
            for proposal in flush.proposals:
                if proposal.index == index:
                    local_names.update(proposal.writes or ())
        for service, changes in changes_by_service:
            if service != "kv":
                continue
            for name, event in changes:
                if name not in local_names and name.startswith(space.store_prefix):
                    key = name[len(space.store_prefix) :]
                    if event != EXPIRED_EVENT:
                        space.load_leases.revoke(key)
                    space.invalidate_if_stale(key, index)
