"""Commands on all keys of a durable database: KEYS, SCAN, DBSIZE, RANDOMKEY, and what INFO and CACHE DROP need.

A durable database commits its changes to one shard's Raft log in batches. The open batch holds the keys that were
changed in memory and are not being committed yet. These commands merge the stored keys with the open batch, so no other
batch may be committing while they run.

Each stored key has a record, its head. Heads are stored in the order of the digests (hashes) of their keys, and a SCAN
cursor is the first bytes of a digest. A cursor therefore survives a failover.
"""

import asyncio
from itertools import islice
from typing import NamedTuple

from tenfold.cluster.formats.key_ranges import prefix_end
from tenfold.node.engines.cache.commands.arguments import ScanOptions, scan_cursor, scan_options
from tenfold.node.engines.cache.durable.keyspace import DurableKeyspace
from tenfold.node.engines.cache.durable.layout import FIELD_EXPIRY_FORMAT, decode_head, digest, scan_records
from tenfold.node.engines.cache.durable.persistence import TIME_BYTES, expire_stored_key
from tenfold.node.engines.cache.memory.values import TYPE_NAMES
from tenfold.node.replication.slices import TimeSlices

CURSOR_BYTES = 6
"""The length of a cursor. A double, in which JavaScript clients hold a cursor, must represent it exactly."""
CURSOR_END = 1 << (8 * CURSOR_BYTES)
"""The cursor after all keys."""
NO_LIMIT = 1 << 48
"""A limit that is higher than the number of keys in any database."""
KEYS_PER_TURN = 500
"""A listing yields to the event loop after this many keys."""
EXPIRY_ENTRIES_PER_TURN = 10 * KEYS_PER_TURN
"""A count yields to the event loop after this many entries of the expiry index, which are cheaper to read than keys."""
RANDOM_KEY_CANDIDATES = 10
"""RANDOMKEY chooses among about this many consecutive keys."""


class ListedKey(NamedTuple):
    """What a listing knows about a key without loading its value."""

    key: bytes
    type_name: str
    tags: tuple[bytes, ...]


class KeyCounts(NamedTuple):
    """The number of keys in a database, and how many of them have an expiry time."""

    total: int
    expiring: int


def _cursor_of(key_digest: bytes) -> int:
    """Return the cursor at which a scan reaches the key with this digest."""
    return int.from_bytes(key_digest[:CURSOR_BYTES])


def _stored_page(space: DurableKeyspace, cursor: int, limit: int) -> tuple[list[ListedKey], int]:
    """Visit about `limit` stored keys from `cursor` on, and return a page of them and the next cursor or CURSOR_END.

    The page leaves out keys that have expired, and those that the open batch has changed.
    """
    page: list[ListedKey] = []
    previous_cursor = None
    heads = scan_records(space.view, space.names.heads(space.meta.generation), cursor.to_bytes(CURSOR_BYTES))
    for visited, (key_digest, data) in enumerate(heads):
        # A page cannot end between two keys that have the same cursor.
        if visited >= limit and _cursor_of(key_digest) != previous_cursor:
            return page, _cursor_of(key_digest)
        previous_cursor = _cursor_of(key_digest)
        head = decode_head(data)
        expired = head.expires_ms is not None and head.expires_ms <= space.now_ms
        if not expired and head.key not in space.open_batch.keys:
            page.append(ListedKey(head.key, head.type_name, head.tags))
    return page, CURSOR_END


async def list_keys(space: DurableKeyspace, start: int = 0, limit: int = NO_LIMIT) -> tuple[list[ListedKey], int]:
    """Return about `limit` keys from the cursor `start` on, and the next cursor, which is CURSOR_END at the end.

    `limit` counts the stored keys that are visited, so the list may be empty although more keys follow.
    """
    listed: list[ListedKey] = []
    cursor = start
    keys_to_visit = limit
    while cursor < CURSOR_END and keys_to_visit > 0:
        if cursor != start:
            await asyncio.sleep(0)
        page, cursor = _stored_page(space, cursor, min(keys_to_visit, KEYS_PER_TURN))
        listed += page
        keys_to_visit -= KEYS_PER_TURN
    # The pages leave out the changed keys, so add those that exist and fall into the range that was scanned.
    for key in list(space.open_batch.keys):
        if start <= _cursor_of(digest(key)) < cursor and (value := space.find(key)) is not None:
            listed.append(ListedKey(key, TYPE_NAMES[type(value)], space.tags.get(key, ())))
    return listed, cursor


async def keys(space: DurableKeyspace, glob: bytes) -> list[bytes]:
    """Run KEYS: return all keys that match a pattern."""
    listed, _ = await list_keys(space)
    options = ScanOptions(glob)
    return [entry.key for entry in listed if options.matches(entry.key)]


async def scan(space: DurableKeyspace, cursor: bytes, *words: bytes) -> tuple[bytes, list[bytes]]:
    """Run SCAN: return the next cursor, which is 0 at the end, and a page of matching keys.

    `words` are the command's options: MATCH, COUNT and TYPE with their values.
    """
    start = scan_cursor(cursor)
    options = scan_options(words, with_type=True)
    listed, next_cursor = await list_keys(space, start, options.limit)
    matching = [
        entry.key
        for entry in listed
        if options.matches(entry.key) and options.type_name in (None, entry.type_name.encode())
    ]
    return b"%d" % (next_cursor if next_cursor < CURSOR_END else 0), matching


async def random_key(space: DurableKeyspace) -> bytes | None:
    """Run RANDOMKEY: return one of the first keys after a random cursor, or None if the database is empty.

    If there is no key after that cursor, the search starts again from the beginning.
    """
    for cursor in (space.memory.random.randrange(CURSOR_END), 0):
        while cursor < CURSOR_END:
            listed, cursor = await list_keys(space, cursor, RANDOM_KEY_CANDIDATES)
            if listed:
                return space.memory.random.choice(listed).key
            await asyncio.sleep(0)
    return None


async def count_keys(space: DurableKeyspace, earliest_expiry_ms: int | None, slices: TimeSlices) -> KeyCounts:
    """Count the keys that have not expired.

    No stored key expires before `earliest_expiry_ms`, which is None if no stored key expires at all.
    """
    expired = 0 if earliest_expiry_ms is None else await _count_expired_on_disk(space, earliest_expiry_ms, slices)
    total = space.meta.keys
    expiring = space.meta.expiring_keys
    for key in list(space.open_batch.keys):  # Count each changed key as it is in memory, not as it is stored.
        if (head := space.read_head(digest(key))) is not None:
            total -= 1
            if head.expires_ms is not None:
                expiring -= 1
        if space.find(key) is not None:
            total += 1
            if space.expiry_ms(key) is not None:
                expiring += 1
    return KeyCounts(total - expired, expiring - expired)


async def _count_expired_on_disk(space: DurableKeyspace, since_ms: int, slices: TimeSlices) -> int:
    """Count the stored keys that have expired since `since_ms`, except those in the open batch.

    The expiry index also lists hashes of which only a field is due. These lose that field, and so join the open batch.
    """
    expired = 0
    changed_digests = set(map(digest, space.open_batch.keys))
    prefix = space.names.expiries(space.meta.generation)
    start = prefix + since_ms.to_bytes(TIME_BYTES)
    end = prefix_end(prefix + space.now_ms.to_bytes(TIME_BYTES))
    while start < end:
        entries = [name for name, _ in islice(space.view.scan(start, end), EXPIRY_ENTRIES_PER_TURN)]
        if not entries:
            break
        for name in entries:
            key_digest = name[len(prefix) + TIME_BYTES :]
            if key_digest in changed_digests:
                continue
            if space.meta.format >= FIELD_EXPIRY_FORMAT and await _has_expiring_fields(space, key_digest, slices):
                await expire_stored_key(space, key_digest, slices)
            else:
                expired += 1
        start = entries[-1] + b"\0"  # The lowest name after the last one.
        await asyncio.sleep(0)
    return expired


async def _has_expiring_fields(space: DurableKeyspace, key_digest: bytes, slices: TimeSlices) -> bool:
    await slices.turn()
    head = space.read_head(key_digest)
    return head is not None and head.field_expiry_ms is not None
