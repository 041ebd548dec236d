"""The Redis state of a shard that this node leads: its keys, and the locks, watches and blocked clients on them.

The state lasts for one Raft term. The next leader fetches the keys page by page. Everything else ends with the term.

A keyspace (`space`) holds the keys of one database in the shard. A container is a value with elements, such as a list
or a hash. A persisted database is also written to the cluster's key-value store, where a large container has one row
per element. Those rows are orphaned once their container is deleted or replaced. In the write-back mode, a write is
acknowledged before it is committed to the store, so the next leader inherits the writes that are still uncommitted.

When a persisted database gets other settings, its keyspace *drains*: it serves no command, but still commits its writes
and orders them against those of key-value clients. A new keyspace for the same keys is suspended until it has finished.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol

from msgspec import msgpack

from tenfold.client.cache import PERSISTED_MODES, Settings
from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import MIB, Limits
from tenfold.cluster.pieces import Pieces
from tenfold.node.engines.cache.change_feed import ChangeFeed
from tenfold.node.engines.cache.memory.incoming import DirectImport, IncomingKeys
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.memory.listing import Listing, MemoryListing
from tenfold.node.engines.cache.memory.memcached import MemcachedKeyspace, MemcachedState, cas_tokens
from tenfold.node.engines.cache.memory.parts import PART_ELEMENTS, pack_in_parts
from tenfold.node.engines.cache.memory.stream import Stream
from tenfold.node.engines.cache.memory.usage import NodeMemory
from tenfold.node.engines.cache.persistence.flush import PROPOSAL_OPS_MAX, build_proposal
from tenfold.node.engines.cache.persistence.handover import InheritedWrites
from tenfold.node.engines.cache.persistence.listing import PersistedListing
from tenfold.node.engines.cache.persistence.rows import OrphanSweeper, shard_rows_prefix
from tenfold.node.engines.cache.persistence.store import BoundStore
from tenfold.node.engines.cache.reply import PendingReply
from tenfold.node.engines.cache.resp import NULL_REPLY, RESP2, encode
from tenfold.node.replication.replica import Replica
from tenfold.node.replication.slices import TimeSlices
from tenfold.node.replication.tickets import Latch

PAGE_BYTES = MIB
"""A page of keys for the next leader ends at this size."""
PAGE_ENCODING_S = 0.01
"""A page also ends once it has taken this long to encode, so that other clients do not wait."""
NO_CURSOR = 0
"""Takes the place of a handover's cursor in the request for the first page, and in the last page."""
WATCHED_KEYS_MAX = 10_000
SWEEP_STEP_PAUSE_S = 1.0
"""The pause after a search for orphaned rows that has found none."""
SWEEP_PASS_PAUSE_S = 60.0
"""The pause after a complete pass over the shard's rows."""
NEXT_WAITER_S = 0.1
"""The next blocked client is woken after this long if the one before it has not taken an element."""
DRAIN_POLL_S = 0.01

DatabaseKey = tuple[int, bytes]
"""A database number and a key."""


class ShardHost(Protocol):
    """The part of the engine's `Environment` that a shard's state uses."""

    shard_count: int
    limits: Limits
    memory: NodeMemory
    memcached: MemcachedState
    changes: ChangeFeed
    settings: list[Settings]
    slices: TimeSlices

    @property
    def tokens(self) -> Iterator[int]:
        """Unique numbers."""

    def clock(self) -> int:
        """Return the Unix time in milliseconds by which keys expire."""

    def monotonic(self) -> float:
        """Return the node's monotonic time in seconds."""

    def unique_time_ns(self) -> int:
        """Return the Unix time as an identifier."""

    def spawn(self, work: Coroutine[object, None, None]) -> asyncio.Task[None]:
        """Start a background task."""


class ExportedKey(NamedTuple):
    """A key, or a part of a large container, for the next leader. `packed_value` is None for a deleted key.

    `tags` are the labels that a client has given the key, by which it can invalidate many keys at once.
    """

    db: int
    key: bytes
    expiry_ms: int | None
    packed_value: bytes | None
    tags: tuple[bytes, ...]


class KeyCount(NamedTuple):
    """The number of a database's keys in a shard, which INFO reuses until `valid_until_s`."""

    total: int
    expiring: int
    valid_until_s: float


class _Companions(NamedTuple):
    """Creates the objects that go with one keyspace and depend on its kind."""

    new_listing: Callable[[], Listing]
    new_incoming_keys: Callable[[], IncomingKeys]


class BlockedClient(PendingReply):
    """A client that waits for a key. `waiting_since` is the time at which it began to wait, in nanoseconds.

    Its reply is the key that is worth trying again, or a null reply if the wait ends without one.
    """

    __slots__ = ("group", "waiting_since")

    def __init__(self, waiting_since: bytes, group: bytes | None = None) -> None:
        super().__init__()
        self.waiting_since = waiting_since
        self.group = group
        """The consumer group for which it reads a stream."""


def _readers_to_wake(stream: Stream, readers: list[BlockedClient]) -> list[BlockedClient]:
    """Return one reader of each consumer group for each entry that the group has not delivered, and all others."""
    entries_left: dict[bytes, int] = {}
    chosen = []
    for reader in sorted(readers, key=lambda reader: reader.waiting_since):
        if reader.group is not None and (group := stream.groups.get(reader.group)) is not None:
            if group.name not in entries_left:
                entries_left[group.name] = len(stream.ids) - stream.ids.count_up_to(group.last_id)
            if not entries_left[group.name]:
                continue
            entries_left[group.name] -= 1
        chosen.append(reader)
    return chosen


class ShardState:
    """What the leader of one shard holds in memory during one term, for all databases."""

    def __init__(self, host: ShardHost, replica: Replica) -> None:
        self.host = host
        self.replica = replica
        self.core = replica.core
        self.term = replica.core.term
        self.lease_until_s = 0.0
        """Until this time on the monotonic clock, the lease need not be checked with Raft."""
        self.spaces: dict[int, Keyspace] = {}
        self.stores: dict[int, BoundStore] = {}
        """The stores of those keyspaces that have one."""
        self.draining: list[BoundStore] = []
        self.locks: dict[DatabaseKey, bytes] = {}
        """The token of each lock's holder."""
        self.lock_grants: dict[DatabaseKey, object] = {}
        """Identifies the `_LOCK` request that took each lock. Only that request's timer may expire the lock."""
        self.watched: dict[DatabaseKey, int] = {}
        """The token of each watched key. A change of the key removes it."""
        self.blocked_clients: dict[DatabaseKey, list[BlockedClient]] = {}
        self.scans: dict[int, list[bytes]] = {}
        """The lists of keys that the SCAN cursors of persisted databases refer to."""
        self.key_counts: dict[int, KeyCount] = {}
        self.handed_over = False
        """Whether the last page of keys has been exported for the next leader."""
        self.rows_prefix = shard_rows_prefix(replica.shard, host.shard_count)
        self.next_sweep_s = 0.0
        """When to search for orphaned rows again, on the monotonic clock."""
        self._sweeper = OrphanSweeper(replica.state.view("kv"), self.rows_prefix, host.clock, self._has_rows_in_memory)
        self._expiry_task: asyncio.Task[None] | None = None
        self._cas_tokens = cas_tokens(self.term, replica.shard, host.shard_count, next(host.tokens))
        self._lock_waiters: list[asyncio.Future[None]] = []
        self._wake_timers: dict[DatabaseKey, asyncio.TimerHandle] = {}
        self._exports: dict[int, Iterator[ExportedKey]] = {}
        """The keys that each export has yet to send, by its cursor."""
        self._companions: dict[int, _Companions] = {}
        self._incoming: dict[int, IncomingKeys] = {}
        """By database, what has arrived from the previous leader so far."""
        self._reset_databases: set[int] = set()
        """The previous leader's keys of these databases are outdated."""
        self._last_imported: DatabaseKey | None = None
        """The key that arrived last from the previous leader, which `abort_import` checks."""

    @property
    def is_current(self) -> bool:
        """Whether the replica still leads in the term of this state."""
        return self.replica.leading and self.core.term == self.term

    def spawn(self, work: Coroutine[object, None, None]) -> None:
        """Start a background task."""
        self.host.spawn(work)

    def space(self, db: int) -> Keyspace:
        """Return the keyspace of a database, and create it on first use."""
        space = self.spaces.get(db)
        if space is None:
            space, self._companions[db] = self._create_space(db)
            self.spaces[db] = space
        return space

    def _create_space(self, db: int) -> tuple[Keyspace, _Companions]:
        """Create the kind of keyspace that a database's settings ask for."""
        host = self.host
        space: Keyspace
        if db == MEMCACHED_DATABASE:
            space = MemcachedKeyspace(host.clock, host.memory, self.key_changed, host.memcached, self._cas_tokens)
        else:
            space = Keyspace(db, host.clock, host.memory, self.key_changed)
            if host.settings[db].write in PERSISTED_MODES:
                return space, self._bind(space)
        return space, _Companions(partial(MemoryListing, space, self.term), partial(DirectImport, space))

    def _bind(self, space: Keyspace) -> _Companions:
        """Give a new keyspace its store. Raises TenfoldError if the keys of a commit in flight cannot be read."""
        try:
            store = self.stores[space.db] = BoundStore(space, self.host, self)
        except TenfoldError:
            space.close()
            raise
        self._suspend_successors()
        new_listing = partial(PersistedListing, store, self.replica, self.scans, self.host.tokens)
        return _Companions(new_listing, partial(InheritedWrites, store, self.replica))

    def _companions_of(self, db: int) -> _Companions:
        self.space(db)
        return self._companions[db]

    def listing(self, db: int) -> Listing:
        """Return the means to count and list a database's keys, for one command."""
        return self._companions_of(db).new_listing()

    def reset_database(self, db: int) -> None:
        """Discard a database's memory. A persisted one is drained first.

        Every watched or awaited key of the database counts as changed, and all scans in `scans` start again.
        """
        space = self.spaces.pop(db, None)
        self._companions.pop(db, None)
        self._reset_databases.add(db)
        if (incoming := self._incoming.pop(db, None)) is not None:
            incoming.abandon()
        self.key_counts.pop(db, None)
        self.scans.clear()  # What their lists mean depends on the persistence.
        if (store := self.stores.pop(db, None)) is not None:
            self._start_draining(store)
        elif space is not None:
            space.close()
        for key_db, key in dict.fromkeys((*self.watched, *self.blocked_clients)):
            if key_db == db:
                self.key_changed(db, key)
        if self.host.changes.followers and db != MEMCACHED_DATABASE:
            self.host.changes.record_everything()
            self.listen_to_store()
        elif store is not None and any(lock_db == db for lock_db, _ in self.locks):
            with suppress(TenfoldError):  # The next command tries again.
                self.space(db)  # Only a keyspace keeps key-value clients from writing a key that a script has read.

    def _start_draining(self, store: BoundStore) -> None:
        store.writes.flush()
        if store.writes.is_empty or not self.is_current:
            store.space.close()
        else:
            self.draining.append(store)
            self.spawn(self._drain(store))

    async def _drain(self, store: BoundStore) -> None:
        """Close a keyspace once its writes have ended, or the term has."""
        while self.is_current and not store.writes.is_empty:
            await asyncio.sleep(DRAIN_POLL_S)
        store.space.close()
        self.draining.remove(store)
        self._suspend_successors()

    def _suspend_successors(self) -> None:
        """Suspend exactly those keyspaces whose keys a draining one may still write."""
        for store in self.stores.values():
            store.writes.set_awaits_predecessor(any(map(store.overlaps, self.draining)))

    async def wait_until_drained(self) -> None:
        """Wait until no keyspace with earlier settings has a write left."""
        while self.draining:
            await asyncio.sleep(DRAIN_POLL_S)

    def listen_to_store(self) -> None:
        """Create the keyspaces of all persisted databases, so that the writes of key-value clients are noticed."""
        for db, settings in enumerate(self.host.settings):
            if settings.write in PERSISTED_MODES:
                self.space(db)

    def sweep(self) -> None:
        """Delete some expired keys, and some rows of containers that no longer exist."""
        if self._expiry_task is None or self._expiry_task.done():
            pieces = self._delete_expired()
            with suppress(StopIteration):  # Most sweeps end with their first piece, and need no task.
                next(pieces)
                self._expiry_task = self.host.spawn(self.host.slices.run(pieces))
        self._sweep_orphaned_rows()

    def _delete_expired(self) -> Pieces[None]:
        for space in list(self.spaces.values()):
            if space.store is None:  # The key-value store expires persisted keys.
                yield from space.sweep_expired()
                yield from space.sweep_expired_fields()

    def _sweep_orphaned_rows(self) -> None:
        """Propose to delete some orphaned rows, if a database is persisted and the pause since the last try is over."""
        now_s = self.host.monotonic()
        if now_s < self.next_sweep_s or not self.stores:
            return
        orphans = self._sweeper.find_orphans(PROPOSAL_OPS_MAX)
        if orphans is None:  # The pass over all containers is complete.
            self.next_sweep_s = now_s + SWEEP_PASS_PAUSE_S
        elif not orphans:
            self.next_sweep_s = now_s + SWEEP_STEP_PAUSE_S
        else:
            self.replica.propose(build_proposal(Latch(), dict.fromkeys(orphans)))  # A value of None deletes a row.

    def _has_rows_in_memory(self, prefix: bytes) -> bool:
        """Return whether the rows under `prefix` belong to a container in memory, whose head may be uncommitted."""
        return any(store.has_rows(prefix) for store in (*self.stores.values(), *self.draining))

    @property
    def needs_slow_path(self) -> bool:
        """Whether any key is locked, watched or waited for, which the router's fast path does not handle."""
        return bool(self.locks or self.blocked_clients or self.watched)

    # Watches and blocked clients

    def watch(self, db: int, key: bytes) -> int:
        """Return a token that is valid until the key changes. All clients that watch a key share its token.

        With WATCHED_KEYS_MAX watched keys, the one that was watched longest ago counts as changed.
        """
        if len(self.watched) >= WATCHED_KEYS_MAX:
            del self.watched[next(iter(self.watched))]
        self.space(db).find(key)  # A key that has already expired must not count as changed later.
        # Removing and inserting the key makes it the most recently watched. A token is never 0.
        token = self.watched.pop((db, key), 0) or next(self.host.tokens)
        self.watched[db, key] = token
        return token

    def is_unchanged(self, db: int, key: bytes, token: int) -> bool:
        """Return whether a key has not changed since `watch` returned this token."""
        self.space(db).find(key)  # Expiry counts as a change.
        return self.watched.get((db, key)) == token

    def invalidate(self, db: int, selector: bytes, name: bytes) -> Pieces[int]:
        """Evict the keys with the prefix or tag `name`, as `selector` (PREFIX or TAG) says, and return their number."""
        return (yield from self.space(db).invalidate(selector, name))

    def delete_all_keys(self, db: int) -> list[PendingReply]:
        """Delete a database's keys and break the watches on them. Return the commits to wait for."""
        self.key_counts.pop(db, None)
        space = self.space(db)
        for key_db, key in list(self.watched):
            if key_db == db and key in space.data:
                del self.watched[db, key]
        return space.delete_all()

    def key_changed(self, db: int, key: bytes) -> None:
        """Break the watch on a key, wake a client that waits for it, and tell those that cache it."""
        if self.host.changes.followers and db != MEMCACHED_DATABASE:
            self.host.changes.record(key)
        self.watched.pop((db, key), None)
        if (db, key) in self.blocked_clients:
            self._schedule_wake((db, key), delay_s=0)

    def _schedule_wake(self, db_key: DatabaseKey, delay_s: float) -> None:
        """Wake the clients that wait for a key after a delay. This replaces an earlier timer for that key."""
        if db_key in self._wake_timers:
            self._wake_timers[db_key].cancel()
        self._wake_timers[db_key] = asyncio.get_running_loop().call_later(delay_s, self._wake_blocked, db_key)

    def _wake_blocked(self, db_key: DatabaseKey) -> None:
        """Wake the client that has waited longest for a key, or the readers of new entries, if the key exists.

        The next client is woken by the first one's pop, or after NEXT_WAITER_S.
        """
        del self._wake_timers[db_key]
        db, key = db_key
        clients = [client for client in self.blocked_clients.get(db_key, ()) if client.reply is None]
        if not clients or (value := self.space(db).find(key)) is None:
            return
        if isinstance(value, Stream):
            clients = _readers_to_wake(value, clients)
            is_left_to_them = any(client.group is not None for client in clients)
        else:
            clients = [min(clients, key=lambda client: client.waiting_since)]
            is_left_to_them = True
        if is_left_to_them:  # They may have gone, or take from another key.
            self._schedule_wake(db_key, NEXT_WAITER_S)
        for client in clients:
            client.set_reply(encode(key, RESP2))

    # Locks

    def next_unlock(self) -> asyncio.Future[None]:
        """Return a future that is resolved when any key of the shard becomes free. The caller then checks its own."""
        waiter = asyncio.get_running_loop().create_future()
        self._lock_waiters.append(waiter)
        return waiter

    def unlock(self, db_keys: list[DatabaseKey], token: bytes) -> None:
        """Release those of the keys that are still locked under `token`."""
        for db_key in db_keys:
            if self.locks.get(db_key) == token:
                del self.locks[db_key]
                self.lock_grants.pop(db_key, None)
        self.wake_lock_waiters()

    def wake_lock_waiters(self) -> None:
        """Resolve every future from `next_unlock`, so that the commands that wait check their keys again."""
        waiters = self._lock_waiters
        self._lock_waiters = []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    # The end of the term

    def stop_serving(self) -> None:
        """Wake all clients that wait here, so that they retry at the next leader.

        Writes that are not proposed yet fail, except that write-back leaves them to the next leader.
        """
        if self._expiry_task is not None:  # The keys must not change while they are handed over.
            self._expiry_task.cancel()
        for store in self.stores.values():
            store.writes.flush()
        self.wake_lock_waiters()
        blocked_clients = self.blocked_clients
        self.blocked_clients = {}
        for clients in blocked_clients.values():
            for client in clients:
                client.set_reply(NULL_REPLY[RESP2])

    @property
    def has_keys_to_hand_over(self) -> bool:
        """Whether memory holds any key, or a deletion that is not committed yet."""
        has_writes = any(store.writes.uncommitted_keys() for store in self.stores.values())
        return has_writes or any(space.data for space in self.spaces.values())

    def export_page(self, cursor: int) -> bytes:
        """Encode a page of keys for the next leader, as a MessagePack array of a cursor and the keys' entries.

        `cursor` is NO_CURSOR for the first page, and otherwise the cursor of the previous page. The last page has
        NO_CURSOR, and sets `handed_over`.
        """
        if cursor == NO_CURSOR:
            cursor = next(self.host.tokens)
            self._exports[cursor] = self._export_keys()
        entries = []
        page_bytes = 0
        deadline_s = self.host.monotonic() + PAGE_ENCODING_S
        for db, key, expiry_ms, packed_value, tags in self._exports[cursor]:
            entries.append((db, key, expiry_ms, packed_value, *tags))
            page_bytes += len(key) + len(packed_value or b"")
            if page_bytes > PAGE_BYTES or self.host.monotonic() > deadline_s:
                return msgpack.encode([cursor, entries])
        del self._exports[cursor]
        self.handed_over = True
        return msgpack.encode([NO_CURSOR, entries])

    def _export_keys(self) -> Iterator[ExportedKey]:
        """Yield the keys of all databases for the next leader."""
        for db, space in list(self.spaces.items()):
            store = self.stores.get(db)
            keys = list(space.data) if store is None else store.start_handover()
            # Any other key can leave memory between two pages, once its flush has ended. That is no deletion.
            deleted = set() if store is None else {key for key in keys if key not in space.data}
            for key in keys:
                if self.spaces.get(db) is not space:  # It was reset between two pages. Its keys were not deleted.
                    break
                value = space.data.get(key)
                expiry_ms = space.expiry_ms(key)
                tags = space.tags.get(key, ())
                if value is not None:
                    for part in pack_in_parts(value):
                        yield ExportedKey(db, key, expiry_ms, part, tags)
                elif key in deleted:  # The next leader must write the deletion back.
                    yield ExportedKey(db, key, expiry_ms, None, tags)

    def import_page(self, page: bytes) -> int:
        """Store a page from `export_page` of the previous leader, and return its cursor.

        The writes of a write-back database are held back until `adopt_inherited_writes`.
        """
        cursor, entries = msgpack.decode(page)
        for db, key, expiry_ms, packed_value, *tags in entries:
            if db in self._reset_databases:
                continue
            is_later_part = self._last_imported == (db, key)
            self._last_imported = db, key
            if db not in self._incoming:
                self._incoming[db] = self._companions_of(db).new_incoming_keys()
            incoming = self._incoming[db]
            has_lost_first_parts = is_later_part and key not in incoming.values.data  # They were evicted.
            if not has_lost_first_parts:
                incoming.add(key, expiry_ms, packed_value, tags)
        self.host.memory.evict()
        return int(cursor)

    def abort_import(self) -> None:
        """After a handover has broken off, discard the last key if it is a container that may lack parts."""
        if self._last_imported is None:
            return
        db, key = self._last_imported
        if (incoming := self._incoming.get(db)) is None:  # The database was reset.
            return
        value = incoming.values.peek(key)
        if value is None or isinstance(value, bytes):
            return
        has_last_part = len(value) % PART_ELEMENTS != 0  # All other parts have exactly PART_ELEMENTS.
        if not has_last_part:
            incoming.discard(key)

    async def adopt_inherited_writes(self, source_term: int) -> None:
        """Start to write back what the leader of `source_term` has not committed. Call it after the last page."""
        while self._incoming:
            _db, incoming = self._incoming.popitem()
            await incoming.adopt(source_term)

    def close(self) -> None:
        """Free the memory of all keyspaces."""
        for space in (*self.spaces.values(), *(store.space for store in self.draining)):
            space.close()
