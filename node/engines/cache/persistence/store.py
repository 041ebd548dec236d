"""The key-value store ("the store") behind the keyspace of a bound database, in one shard.

A command runs in memory at once, and a miss reads from the store. `write_buffer.py` then commits the changes. There are
three write modes:

- through: a client that wrote or read a key is answered when that write is committed. Every command is therefore
  linearizable, without a lock.
- around: the same, but a string leaves memory after its commit, and returns when it is read.
- back: replies do not wait, so the writes of the last WRITE_BACK_DELAY_S may be lost.

A large container is stored as rows, one for each element, and its key holds only a head that refers to them (see
`rows.py`).
"""

from collections.abc import Collection
from copy import copy
from functools import partial
from typing import Protocol, cast

from tenfold.client.cache import Settings
from tenfold.cluster.formats.key_ranges import prefix_end
from tenfold.cluster.limits import Limits
from tenfold.cluster.pieces import Pieces, run_at_once
from tenfold.node.engines.cache.memory.assembly import fits_one_piece
from tenfold.node.engines.cache.memory.keyspace import NEVER_MS, Keyspace
from tenfold.node.engines.cache.memory.sizes import PayloadEstimate
from tenfold.node.engines.cache.memory.stream import Stream
from tenfold.node.engines.cache.memory.values import ElementId, Value, unpack
from tenfold.node.engines.cache.persistence.encoder import WriteEncoder
from tenfold.node.engines.cache.persistence.ordering import WriteOrdering
from tenfold.node.engines.cache.persistence.rows import (
    DATA,
    HEAD_START,
    ContainerRows,
    StoredValue,
    decode_record,
    scan_rows,
)
from tenfold.node.engines.cache.persistence.size_limits import SizeLimits
from tenfold.node.engines.cache.persistence.write_buffer import LeaderShardState, WriteBuffer
from tenfold.node.engines.cache.reply import PendingReply
from tenfold.node.engines.kv.machine import KvMachine
from tenfold.node.replication.slices import TimeSlices


class PersistenceHost(Protocol):
    """The part of the engine that a bound keyspace uses."""

    limits: Limits
    settings: list[Settings]

    def unique_time_ns(self) -> int:
        """Return the Unix time as an identifier."""


class BoundStore:
    """Binds an empty keyspace to the store. `memory/store.py` describes the methods that the keyspace calls.

    The constructor raises TenfoldError, without any effect, if the keys of a commit in flight cannot be read.
    """

    def __init__(self, space: Keyspace, host: PersistenceHost, shard: LeaderShardState) -> None:
        settings = host.settings[space.db]
        self.space = space
        self.prefix = settings.store.encode()
        """The store's name for a key is this prefix and the key."""
        self.rows: dict[bytes, ContainerRows] = {}
        """The containers in memory that are stored with one row per element."""
        self._shard = shard
        self._replica = shard.replica
        self._view = shard.replica.state.view("kv")
        self.locks = cast(KvMachine, shard.replica.applier.machines["kv"]).locks
        self._limits = SizeLimits(space, host.limits.key_bytes_max - len(self.prefix))
        self._loads: dict[bytes, Pieces[None]] = {}
        """The loads of large containers that are under way. All commands that wait for one share it."""
        self._closed = False
        encoder = WriteEncoder(space, self.rows, self.prefix, shard.rows_prefix, host.unique_time_ns)
        self.writes = WriteBuffer(space, shard, settings, encoder, self.forget)
        self._ordering = WriteOrdering(space, self.prefix, self.writes, shard)
        space.string_bytes_max = host.limits.value_bytes_max
        space.store = self

    def close(self) -> None:
        """Stop following the replica, and report acknowledged writes that are lost."""
        self._closed = True
        self.writes.close()
        for key in list(self._loads):
            self._cancel_load(key)
        self._ordering.close()

    def overlaps(self, other: BoundStore) -> bool:
        """Return whether a name of the store can belong to both keyspaces."""
        return self.prefix.startswith(other.prefix) or other.prefix.startswith(self.prefix)

    # Reading

    def is_prepared(self, key: bytes) -> bool:
        return self.prefix + key in self.locks.by_key

    def is_written_externally(self, key: bytes) -> bool:
        return key in self.writes.external_writes

    def is_reserved(self, key: bytes) -> bool:
        return key in self._ordering.turns.reserved

    def claim(self, key: bytes) -> None:
        self._ordering.turns.claim(key)

    def prepared_transactions(self) -> set[bytes]:
        """Return the IDs of the prepared transactions that have locked keys of the keyspace."""
        return {lock.intent.id for lock in self.locks.where(lambda name: name.startswith(self.prefix))}

    def read_stored(self, key: bytes) -> StoredValue | None:
        """Return a key's record in the store, even if it has expired."""
        record = self._view.get(DATA + self.prefix + key)
        return None if record is None else decode_record(record)

    def shard_time_ms(self) -> int:
        """Return the current time on the shard's clock, against which the store's expiry times are measured."""
        # The replica's clock advances only at each tick, so bring a copy of it up to date.
        clock = copy(self._replica.clock)
        clock.advance(self.space.memory.monotonic())
        return clock.time_ms

    def load(self, key: bytes) -> Value | None:
        """Read a key from the store into memory, with its expiry time on the local clock. Return None if absent.

        A key that has expired is loaded too. `find` then checks its expiry time and deletes it.
        """
        if self.writes.is_uncommitted(key):  # Such a key is never evicted, so it was deleted.
            return None
        stored = self.read_stored(key)
        if stored is None:
            return None
        unpacked = unpack(stored.value)
        if type(unpacked) is list:  # It is the head of a container in rows.
            self._cancel_load(key)  # Its rows may change from now on.
            run_at_once(self._load_rows(key, stored))
            return self.space.data.get(key)
        if type(unpacked) is Stream:
            self._limits.stream_bytes[key] = len(stored.value)
        return self._install(key, stored, unpacked)

    def needs_preload(self, key: bytes) -> bool:
        """Return whether a key is a container in the store that is too large to load without a break."""
        stored = self._unloaded_head(key)
        if stored is None:
            return False
        _type_name, container_id = unpack(stored.value)
        return key in self._loads or not fits_one_piece(
            partial(scan_rows, self._view, self._shard.rows_prefix + container_id)
        )

    async def preload(self, key: bytes, slices: TimeSlices) -> None:
        """Load a large container in time slices. If the key is written meanwhile, this has no effect."""
        if self._closed or self._replica.closed or (stored := self._unloaded_head(key)) is None:
            return
        load = self._loads.setdefault(key, self._load_rows(key, stored))

        def stop_if_removed() -> None:
            if self._replica.closed:  # Its state can no longer be read.
                load.close()

        try:
            await slices.run(load, stop_if_removed)
        finally:
            if self._loads.get(key) is load:
                self._cancel_load(key)

    def _cancel_load(self, key: bytes) -> None:
        if (load := self._loads.pop(key, None)) is not None:
            load.close()

    def _unloaded_head(self, key: bytes) -> StoredValue | None:
        """Return a key's record if it is the head of a container whose current value is only in the store."""
        if key in self.space.data or self.writes.is_uncommitted(key):
            return None
        stored = self.read_stored(key)
        is_head = stored is not None and stored.value.startswith(HEAD_START) and type(unpack(stored.value)) is list
        return stored if is_head else None

    def _load_rows(self, key: bytes, head: StoredValue) -> Pieces[None]:
        """Read a container into memory, unless its rows are gone. Every write gives the head a new version."""
        rows = yield from ContainerRows.load(self._view, self._shard.rows_prefix, *unpack(head.value))
        estimate = PayloadEstimate()
        yield from estimate.measure(rows.value)
        if rows.value and self._unloaded_head(key) == head:
            self.rows[key] = rows
            self.space.size_estimates[key] = estimate
            self._install(key, head, rows.value)

    def _install(self, key: bytes, stored: StoredValue, value: Value) -> Value:
        if stored.expires_ms:
            self.space.expiries[key] = self.space.clock() + stored.expires_ms - self.shard_time_ms()
        self.space.data[key] = value
        self.space.update_size(key, value)
        return value

    def keys(self) -> list[bytes]:
        """Return all keys that have not expired, from the store and from the uncommitted writes."""
        start = DATA + self.prefix
        shard_time_ms = self.shard_time_ms()
        now_ms = self.space.clock()
        stored_keys = [
            name[len(start) :]
            for name, record in self._view.scan(start, prefix_end(start))
            if not decode_record(record).is_expired(shard_time_ms)
        ]
        deleted_keys = self.writes.uncommitted_keys().difference(self.space.data)
        keys = dict.fromkeys((*stored_keys, *self.space.data))
        return [key for key in keys if key not in deleted_keys and self.space.expiries.get(key, NEVER_MS) > now_ms]

    def has_rows(self, prefix: bytes) -> bool:
        """Return whether the rows under `prefix` belong to a container in memory."""
        return any(rows.prefix == prefix for rows in self.rows.values())

    def has_stored_expiry(self, key: bytes) -> bool:
        stored = self.read_stored(key)
        return stored is not None and stored.expires_ms != 0

    # Writing

    def check_limits(self, command_name: str, keys: list[bytes], args: list[bytes]) -> None:
        self._limits.check(command_name, keys, args)

    def key_changed(self, key: bytes, *, replaced: bool) -> None:
        """Schedule the key's flush. If its value was replaced, discard what was tracked about the old value."""
        self.writes.dirty[key] = None
        if replaced:
            self.rows.pop(key, None)
            self._limits.stream_bytes.pop(key, None)
        self.writes.schedule_flush()

    def strings_changed(self, keys: Collection[bytes]) -> None:
        self.writes.dirty.update(dict.fromkeys(keys))
        self.writes.schedule_flush()

    def members_changed(self, key: bytes, members: Collection[ElementId]) -> None:
        if key in self.rows:
            self.rows[key].members_changed(members)

    def list_changed(self, key: bytes, left: int, right: int, indexes: Collection[int]) -> None:
        if key in self.rows:
            self.rows[key].list_changed(left, right, indexes)

    def groups_changed(self, key: bytes) -> None:
        self._limits.stream_bytes.pop(key, None)
        self.key_changed(key, replaced=False)

    def delete_all(self) -> list[PendingReply]:
        for key in self.keys():
            self.space.drop(key)
        self.writes.flush(is_unconditional=True)
        return self.writes.pending_commits(self.writes.uncommitted_keys())

    # Memory and handover

    def forget(self, key: bytes) -> None:
        """Remove a key from memory. The next access reads it from the store."""
        self._limits.stream_bytes.pop(key, None)
        self.rows.pop(key, None)
        self.space.unload(key)

    def evict(self, key: bytes) -> bool:
        if self.writes.is_uncommitted(key):
            return False
        self.forget(key)
        return True

    def start_handover(self) -> list[bytes]:
        """Return the keys whose acknowledged writes are left to the next leader (see `handover.py`)."""
        self._ordering.give_up_writes_in_log()
        return self.writes.start_handover()
