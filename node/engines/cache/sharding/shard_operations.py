"""A shard leader's part of the commands on a whole Redis database, such as KEYS, SCAN, DBSIZE and FLUSHDB.

The keys of a distributed database are spread over all shards. The client's node therefore sends the internal command
`_ALL` to the leader of each shard. A persisted database also has keys that are not in memory, but only in the cluster's
key-value store ("the store").
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tenfold.client.cache import PERSISTED_MODES
from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.cluster.pieces import Pieces
from tenfold.node.engines.cache.commands.arguments import ScanOptions
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.memory.keyspace import EXACT_COUNT_KEYS, RANDOM_KEY_ATTEMPTS, Keyspace
from tenfold.node.engines.cache.memory.values import TYPE_NAMES
from tenfold.node.engines.cache.persistence.keyspace import PersistedKeyspace
from tenfold.node.engines.cache.persistence.listing import PersistedListing
from tenfold.node.engines.cache.reply import Context, wait_for_reply
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, Result, encode
from tenfold.node.engines.cache.sharding.shard_state import KeyCount, ShardState

SCAN_ID_BITS = 18
"""The number of bits in a SCAN cursor for the scan's id, which identifies the list of keys that its position is in."""
SCANS_MAX = 16
"""A shard remembers this many scans of persisted databases. An older scan restarts at the shard's first key."""
COUNT_REUSE_FACTOR = 100
"""A count of more than EXACT_COUNT_KEYS persisted keys is cached for this multiple of the time that it took."""


class ScanPage(NamedTuple):
    """A page of a shard's keys, and where the scan continues. `next_position` is 0 at its end."""

    scan_id: int
    next_position: int
    keys: list[bytes]


async def run_on_shard(engine: CacheEngine, context: Context, operation: bytes, shard: bytes, *words: bytes) -> bytes:
    """Handle `_ALL`: run an operation on the keys of one shard that this node leads.

    The operations are FLUSH, COUNT (for INFO), DROP (for CACHE DROP), SIZE (for DBSIZE), ANY (for RANDOMKEY), KEYS and
    SCAN. `protocols/redis/keyspace_commands.py` sends them and merges the replies.

    `words` are the operation's arguments: database numbers for COUNT, TAG or PREFIX and a name for DROP, a pattern for
    KEYS, and those of `_scan_page` for SCAN. FLUSH empties all databases, or with any argument only the context's.
    """
    # Start at most one shard's operation per iteration of the event loop, so that other clients are served in between.
    async with engine.executor.shard_scan_lock:
        await asyncio.sleep(0)
    state = await engine.leases.wait_for_lease(int(shard))
    if operation in (b"SIZE", b"ANY") and isinstance(persisted := state.space(context.db), PersistedKeyspace):
        await PersistedListing(persisted, state.replica).fill_count_cache()
        state = await engine.leases.wait_for_lease(int(shard))  # The lease may have ended while the keys were counted.
    if operation == b"FLUSH":
        is_flushdb = bool(words)  # FLUSHDB is marked by an extra argument. FLUSHALL has none.
        return await _delete_all_keys(state, {context.db} if is_flushdb else _databases_with_keys(engine, state))
    if operation == b"COUNT":
        counts: list[int] = []  # Two numbers for each database.
        for db in map(int, words):
            counts += await _run_leased(engine, state, partial(_count_keys, db=db))
            state = await engine.leases.wait_for_lease(int(shard))
        return encode(counts, RESP2)
    if operation == b"DROP":
        return encode(await _run_leased(engine, state, lambda state: state.invalidate(context.db, *words)), RESP2)
    return _run_on_database(state, context.db, operation, words)


async def _run_leased(engine: CacheEngine, state: ShardState, start: Callable[[ShardState], Pieces[Result]]) -> Result:
    """Do work on a shard in time slices, each piece under the lease, and start it again in a new term.

    Raises TRYAGAIN if another node leads.
    """
    pieces = start(state)
    while True:
        try:
            next(pieces)
        except StopIteration as finished:
            return finished.value
        await engine.env.slices.turn()
        if (current := await engine.leases.wait_for_lease(state.replica.shard)) is not state:
            state = current
            pieces = start(state)


def _run_on_database(state: ShardState, db: int, operation: bytes, words: tuple[bytes, ...]) -> bytes:
    """Run SIZE, ANY, KEYS or SCAN on one database's keys in a shard, and return the encoded reply."""
    space = state.space(db)
    if operation == b"SIZE":
        return encode(_size(state, space), RESP2)
    if operation == b"ANY":
        return encode(_random_key(state, space), RESP2)
    if operation == b"KEYS":
        return encode(list(filter(ScanOptions(words[0]).matches, space.keys())), RESP2)
    return _scan_page(state, space, *words)  # SCAN is the only operation left.


def _databases_with_keys(engine: CacheEngine, state: ShardState) -> set[int]:
    """Return the Redis databases that may have keys in a shard: those in its memory, and all persisted ones."""
    persisted = {db for db, settings in enumerate(engine.env.settings) if settings.write in PERSISTED_MODES}
    return (persisted | state.spaces.keys()) - {MEMCACHED_DATABASE}


def _size(state: ShardState, space: Keyspace) -> int:
    """Return the number of a database's keys in this shard, for DBSIZE.

    If more than EXACT_COUNT_KEYS keys in memory have an expiry time, it may include keys that have expired.
    """
    if isinstance(space, PersistedKeyspace):
        return PersistedListing(space, state.replica).size()
    return space.key_count() - len(space.expired_keys())


def _random_key(state: ShardState, space: Keyspace) -> bytes | None:
    """Return a random key of a database in this shard, or None if it has none."""
    if isinstance(space, PersistedKeyspace):
        return PersistedListing(space, state.replica).random_key()
    if not space.data:
        return None
    for _ in range(RANDOM_KEY_ATTEMPTS):
        key = space.memory.random.choice(space.indexed_keys())
        if space.is_live_in_memory(key):
            return key
    keys = space.keys()  # No attempt has found a key that is still valid, so list them all.
    return space.memory.random.choice(keys) if keys else None


def _count_keys(state: ShardState, db: int) -> Pieces[tuple[int, int]]:
    """Return how many keys a database has in this shard, and how many of them have a TTL, for INFO.

    Many clients send INFO on each connection, so it must be cheap. Above EXACT_COUNT_KEYS keys, the counts may include
    expired keys or come from an earlier call.
    """
    space = state.space(db)
    started_at = state.host.monotonic()
    if not isinstance(space, PersistedKeyspace) and len(space.data) > EXACT_COUNT_KEYS:
        return len(space.data), len(space.expiries)  # As in Redis, this includes expired keys that are not deleted yet.
    cached = state.key_counts.get(db)
    if cached is not None and started_at < cached.valid_until_s:
        return cached.total, cached.expiring
    total = expiring = 0
    next_key: bytes | None = b""
    while next_key is not None:
        if isinstance(space, PersistedKeyspace):
            keys, next_key = PersistedListing(space, state.replica).page(next_key, EXACT_COUNT_KEYS)
        else:
            keys, next_key = space.keys(), None
        total += len(keys)
        expiring += space.count_expiring(keys)
        if next_key is not None:
            yield
    if total > EXACT_COUNT_KEYS:
        valid_until_s = started_at + COUNT_REUSE_FACTOR * (state.host.monotonic() - started_at)
        state.key_counts[db] = KeyCount(total, expiring, valid_until_s)
    return total, expiring


def _scan_page(
    state: ShardState, space: Keyspace, scan_id: bytes, position: bytes, limit: bytes, glob: bytes, type_name: bytes
) -> bytes:
    """Return an encoded array of the scan's id, its next position or 0 at its end, and a page of keys.

    `scan_id` and `position` are those of the previous reply, or 0 at first. `limit`, `glob` and `type_name` are the
    COUNT, MATCH and TYPE options of SCAN.
    """
    if isinstance(space, PersistedKeyspace):
        scanned = _scan_store(state, space, int(scan_id), int(position), int(limit))
    else:
        scanned = _scan_memory(state, space, int(scan_id), int(position), int(limit))
    page = list(filter(ScanOptions(glob).matches, scanned.keys))
    if type_name:
        page = [key for key in page if TYPE_NAMES.get(type(space.find(key)), "").encode() == type_name]
    return encode([scanned.scan_id, scanned.next_position, page], RESP2)


def _as_scan_id(number: int) -> int:
    """Map a number to the range of a scan's id. That excludes 0, which starts a scan."""
    return 1 + number % ((1 << SCAN_ID_BITS) - 1)


def _scan_memory(state: ShardState, space: Keyspace, scan_id: int, position: int, limit: int) -> ScanPage:
    """Read a page of a database that is only in memory: up to `limit` keys below `position` in its key index.

    The scan's id is derived from the term. A new leader has a different index, so the scan starts again there.
    A scan moves from the end of the index towards position 0.
    """
    keys = space.indexed_keys()
    current_id = _as_scan_id(state.term)
    end = min(position, len(keys)) if scan_id == current_id else len(keys)
    start = max(0, end - limit)
    return ScanPage(current_id, start, list(filter(space.is_live_in_memory, keys[start:end])))


def _scan_store(state: ShardState, space: PersistedKeyspace, scan_id: int, position: int, limit: int) -> ScanPage:
    """Read a page of a persisted database.

    A cursor cannot hold a key. So `state.scans` keeps a list for each scan, with the first key of each of its pages so
    far, and `position` is an index into that list. If the list is unknown, a scan with a new id starts.
    """
    if position >= len(state.scans.get(scan_id, ())):  # This is the first page, or the list is gone.
        scan_id = _as_scan_id(next(state.host.tokens))
        position = 0
        state.scans[scan_id] = [b""]
        while len(state.scans) > SCANS_MAX:
            del state.scans[next(iter(state.scans))]
    first_keys = state.scans[scan_id]
    page, next_key = PersistedListing(space, state.replica).page(first_keys[position], limit)
    if next_key is None:
        del state.scans[scan_id]
        return ScanPage(scan_id, 0, page)
    first_keys.append(next_key)  # Always a new position, so that a repeated request does not change a cursor's meaning.
    return ScanPage(scan_id, len(first_keys) - 1, page)


async def _delete_all_keys(state: ShardState, dbs: set[int]) -> bytes:
    """Delete all keys of these databases in one shard. Returns OK once any persisted deletions may be acknowledged.

    All keys are deleted before the first wait, because the shard's lease may end during it.
    """
    state.host.changes.record_everything()
    commits = state.host.changes.pending_deliveries()
    for db in dbs:
        space = state.space(db)
        state.key_counts.pop(db, None)
        if not isinstance(space, PersistedKeyspace):
            state.flush_memory(db)
            continue
        keys = space.keys()
        for key in keys:
            space.drop(key)
        if (commit := space.pending_commit(keys)) is not None:
            commits.append(commit)
    for commit in commits:
        await wait_for_reply(commit)
    return OK_REPLY
