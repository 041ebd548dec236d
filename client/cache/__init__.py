"""Values, settings, statistics and read-through loading for the cache, available as `client.cache`.

Settings are stored in the key-value store, under keys that every node watches, so a change is one commit. All other
requests go to the nodes' cache engines (sender.py), which also serve Redis clients, so those see the same values.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from tenfold.client.cache.commands import DELETE, GET, INVALIDATE, SET
from tenfold.client.cache.connection import Connection, RedisReply, pack
from tenfold.client.cache.read_through import Lifetime, Loader, LoadRequest, ReadThrough
from tenfold.client.cache.sender import Sender
from tenfold.client.cache.settings import (
    CACHE_DATABASE,
    DATABASES,
    PERSISTED_MODES,
    REMOVAL_CAUSES,
    SETTINGS_PREFIX,
    Command,
    Settings,
    Stats,
    check_database,
    default_settings,
    parse_settings,
)
from tenfold.client.core.arguments import as_bytes, as_sequence, to_milliseconds, type_error
from tenfold.client.core.context import ClientContext
from tenfold.client.core.pickling import BoundToProcess
from tenfold.client.core.sync_wrapper import SyncWrapper, blocking
from tenfold.client.kv import Kv
from tenfold.client.kv.results import Key
from tenfold.cluster.errors import Code, TenfoldError, invalid

__all__ = [
    "CACHE_DATABASE",
    "DATABASES",
    "PERSISTED_MODES",
    "REMOVAL_CAUSES",
    "SETTINGS_PREFIX",
    "Cache",
    "Command",
    "Connection",
    "Lifetime",
    "LoadRequest",
    "Loader",
    "Settings",
    "Stats",
    "SyncCache",
    "default_settings",
    "pack",
]


ANY_DATABASE = 0
"""The database on which commands are sent that concern the whole cache."""
HOT_KEYS_MAX = 10
"""The number of keys in `Stats.hot`."""


class NodeStats(msgspec.Struct):
    """One node's part of the reply to CACHE STATS. Each database has the fields of `Stats` except `db`."""

    databases: dict[int, dict[str, object]]


class Cache(BoundToProcess):
    """Get, put and delete values in the Redis-compatible cache, and configure it. Available as `client.cache`.

    `db` is a Redis database number from 0 to 15. `deadline_s` overrides the client's deadline for one call, in seconds.
    The default database, 0, is durable, and 15 keeps its keys only in memory. A call raises Unavailable if no leader
    has executed it by the deadline, and UnknownOutcome if it may have written.
    """

    def __init__(self, context: ClientContext, kv: Kv) -> None:
        self._context = context
        self._kv = kv
        self._sender = Sender(context)
        self._read_through = ReadThrough(context, self._sender)

    async def get(self, key: Key, *, db: int = 0, deadline_s: float | None = None) -> bytes | None:
        """Return the value of `key`, or None if it is missing or has expired."""
        value: bytes | None = await self._sender.execute(check_database(db), (GET, as_bytes(key, "key")), deadline_s)
        return value

    async def get_many(
        self, keys: Iterable[Key], *, db: int = 0, deadline_s: float | None = None
    ) -> list[bytes | None]:
        """Return one value per key, in order, with None for each missing key.

        The keys are read independently, so the values are not a snapshot.
        """
        names = [as_bytes(key, f"keys[{position}]") for position, key in enumerate(as_sequence(keys, "keys"))]
        return await self._sender.get_many(check_database(db), names, deadline_s)

    async def put(
        self, key: Key, value: str | bytes, *, ttl: float | None = None, db: int = 0, deadline_s: float | None = None
    ) -> None:
        """Store a value, which expires after `ttl` seconds. Without `ttl`, the database's default applies, if any.

        A retry never undoes another client's write. If the leader fails before it replies, a durable database applies
        the write once, an in-memory one forgets the key, and a bound one raises UnknownOutcome.
        """
        expiry = () if ttl is None else (b"PX", b"%d" % to_milliseconds(ttl, "ttl", low_ms=1))
        command = (SET, as_bytes(key, "key"), as_bytes(value, "value"), *expiry)
        await self._sender.execute(check_database(db), command, deadline_s)

    async def delete(self, key: Key, *, db: int = 0, deadline_s: float | None = None) -> bool:
        """Delete a key, and return whether it existed. It is retried like `put`."""
        return bool(await self._sender.execute(check_database(db), (DELETE, as_bytes(key, "key")), deadline_s))

    async def settings(self, *, deadline_s: float | None = None) -> list[Settings]:
        """Return the settings of all 16 databases, indexed by database number."""
        names = [f"{SETTINGS_PREFIX}{db}" for db in range(DATABASES)]
        entries = await self._kv.get_many(names, deadline_s=deadline_s)
        return [
            self._default_settings(db) if entry is None else parse_settings(entry.value)
            for db, entry in enumerate(entries)
        ]

    def _default_settings(self, db: int) -> Settings:
        """Return the settings of an unconfigured database, which depend on the release that created the cluster."""
        return default_settings(db, self._context.router.placement.defaults)

    async def _check_prefix_is_free(self, db: int, store: str) -> None:
        """Raise InvalidArgument if `store`, the key prefix for database `db`, overlaps that of another database.

        With overlapping prefixes, two databases would cache the same stored keys, and neither would see the other's
        uncommitted writes.
        """
        for other_db, other in enumerate(await self.settings()):
            if other_db != db and other.store and (other.store.startswith(store) or store.startswith(other.store)):
                raise invalid(
                    "store",
                    f"{store!r} overlaps the prefix {other.store!r} of database {other_db}; choose another prefix",
                )

    async def configure(
        self,
        db: int,
        *,
        policy: str | None = None,
        max_memory: int | None = None,
        write: str | None = None,
        store: str | None = None,
        ttl: float | None = None,
        jitter: float | None = None,
        deadline_s: float | None = None,
    ) -> Settings:
        """Change the given settings of a database on all nodes, and return its new settings.

        `policy` is the eviction policy: s3fifo, lru, lfu or fifo. `max_memory` is the limit on each node in bytes.
        `ttl` is the default TTL in seconds, and `jitter` is the fraction of it that is randomized for each key.

        `write` is the persistence mode: "none" (memory only), "durable", or write-"through", "around" or "back" to the
        key-value store. For the last three, `store` is the prefix of the database's keys in that store. Changing how
        the database is backed by the key-value store empties its memory.

        This reads the settings and then writes them, again if they changed in between. A `store` prefix that overlaps
        another database's is rejected, but that check is not atomic with the write, so do not assign prefixes to two
        databases concurrently.
        """
        ttl_ms = None if ttl is None else to_milliseconds(ttl, "ttl")
        requested = {
            "policy": policy,
            "bytes_max": max_memory,
            "write": write,
            "store": store,
            "ttl_ms": ttl_ms,
            "jitter": jitter,
        }
        if write in ("none", "durable"):  # These modes have no prefix in the key-value store, so clear the old one.
            requested["store"] = store or ""
        changes = {name: value for name, value in requested.items() if value is not None}
        with self._context.each_request_within(deadline_s):
            return await self._change_settings(check_database(db), changes)

    async def _change_settings(self, db: int, changes: Mapping[str, object]) -> Settings:
        settings_key = f"{SETTINGS_PREFIX}{db}"
        while True:
            entry = await self._kv.get(settings_key)
            before = self._default_settings(db) if entry is None else parse_settings(entry.value)
            # The round trip through JSON validates the new values.
            after = parse_settings(msgspec.json.encode(msgspec.to_builtins(before) | changes))
            _check_store(after)
            if after.store and after.store != before.store:
                await self._check_prefix_is_free(db, after.store)
            version = 0 if entry is None else entry.version  # Version 0 requires that the key does not exist.
            try:
                await self._kv.put(settings_key, msgspec.json.encode(after), if_version=version)
            except TenfoldError as error:
                if error.code is not Code.VERSION_MISMATCH:  # After a concurrent change, read the settings again.
                    raise
            else:
                self._sender.note_new_settings(db, before, after)
                return after

    async def stats(self, *, deadline_s: float | None = None) -> list[Stats]:
        """Return the statistics of each database that has been used since the nodes started."""
        reply = await self._sender.run(ANY_DATABASE, (b"CACHE", b"STATS"), deadline_s, writes=False)
        totals: dict[int, Stats] = {}
        for node in msgspec.json.decode(reply, type=list[NodeStats]):
            for db, fields in node.databases.items():
                _add_stats(totals.setdefault(db, Stats(db)), msgspec.convert({"db": db, **fields}, Stats))
        return [totals[db] for db in sorted(totals)]

    async def invalidate(self, *, db: int = 0, prefix: str = "", tag: str = "", deadline_s: float | None = None) -> int:
        """Invalidate all cached keys with a prefix or a tag, and return how many there were.

        Matching values that are being loaded at that moment are not cached. Copies in the key-value store are kept.
        """
        if bool(prefix) == bool(tag):
            raise invalid("prefix", "pass exactly one of `prefix` and `tag`")
        selection = (b"PREFIX", as_bytes(prefix, "prefix")) if prefix else (b"TAG", as_bytes(tag, "tag"))
        return int(await self._sender.execute(check_database(db), (INVALIDATE, *selection), deadline_s))

    async def commands(self, *, deadline_s: float | None = None) -> list[Command]:
        """List the Redis commands and whether each is supported."""
        rows = await self._sender.run(ANY_DATABASE, (b"COMMAND", b"SUPPORT"), deadline_s, writes=False)
        return [Command(*(field.decode() for field in row)) for row in rows]

    async def run(self, *words: str | bytes | int | float, db: int = 0, deadline_s: float | None = None) -> RedisReply:
        """Send one Redis command, such as `run("INCRBY", "visits", 5)`, and return its reply. Strings are bytes.

        The command is not retried. Raises InvalidArgument for an error reply, and UnknownOutcome if no reply arrives.
        Each call acts as a new connection and is not batched, so use a Redis client for transactions or many commands.
        """
        if not words:
            raise invalid("words", "must have a command")
        command = tuple(map(_encode_word, words))
        return await self._sender.run(check_database(db), command, deadline_s, writes=True)

    async def load(
        self,
        key: Key,
        loader: Loader,
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        stale: float = 0.0,
        ahead: float = 0.0,
        db: int = 0,
        deadline_s: float | None = None,
    ) -> bytes:
        """Return the cached value of `key`, calling `loader` to compute it on a miss.

        Only one caller in the cluster runs the loader while the others wait, which prevents a cache stampede. A loader
        that is not async runs in a thread. The deadline applies to cache requests, not to the loader. If the key is
        written, deleted or invalidated while the loader runs, or its leader changes, the loaded value is not cached.

        The value expires after `ttl` seconds. For another `stale` seconds, callers get the old value instead of waiting
        for the one that reloads it. A read in the last `ahead` seconds of the TTL returns immediately and refreshes the
        value in the background. Pass the same `stale` in every `load` of a key. `get` also returns a stale value.

        `tags` is a list of labels for `invalidate`. The key keeps them until it is removed or gets others, even if it
        is overwritten. A database that is bound to the key-value store refuses them.
        """
        lifetime = Lifetime(
            None if ttl is None else to_milliseconds(ttl, "ttl", low_ms=1),
            to_milliseconds(stale, "stale"),
            to_milliseconds(ahead, "ahead"),
        )
        db_and_key = (check_database(db), as_bytes(key, "key"))
        if not callable(loader):
            raise type_error("loader", loader, "a function")
        if stale and ttl is None:
            raise invalid("stale", "requires `ttl`")
        if ahead and (lifetime.ttl_ms is None or lifetime.ahead_ms >= lifetime.ttl_ms):
            raise invalid("ahead", "requires `ttl` and must be shorter than it")
        encoded_tags = [as_bytes(tag, "tags") for tag in as_sequence(tags, "tags")]
        return await self._read_through.get(LoadRequest(db_and_key, loader, lifetime, encoded_tags, deadline_s))


def _encode_word(word: object) -> bytes:
    """Return an argument of a Redis command. Like redis-py, this refuses a bool, which has no spelling in Redis."""
    if isinstance(word, bool) or not isinstance(word, str | bytes | bytearray | memoryview | int | float):
        raise type_error("words", word, "text, bytes or a number")
    return str(word).encode() if isinstance(word, int | float) else as_bytes(word, "words")


def _check_store(settings: Settings) -> None:
    """Raise InvalidArgument unless the prefix in the key-value store is valid and suits the persistence mode."""
    if (settings.write in PERSISTED_MODES) != bool(settings.store):
        raise invalid("store", "is required if `write` is through, around or back, and not allowed otherwise")
    if settings.store.startswith(("~", "{")):
        raise invalid("store", f"{settings.store!r} must not begin with ~ or {{, which are reserved")


def _add_stats(total: Stats, node: Stats) -> None:
    """Add one node's statistics of a database to the total."""
    total.keys += node.keys
    total.bytes += node.bytes
    total.hits += node.hits
    total.misses += node.misses
    # `lost` counts the removed keys by cause, and every node reports all causes.
    total.lost = {cause: total.lost.get(cause, 0) + count for cause, count in node.lost.items()}
    # `hot` has the rates of the most read keys. After a leader change, two nodes report a part of a key's rate each.
    hits_per_s = {key: total.hot.get(key, 0) + node.hot.get(key, 0) for key in total.hot | node.hot}
    hottest = sorted(hits_per_s, key=hits_per_s.__getitem__, reverse=True)
    total.hot = {key: hits_per_s[key] for key in hottest[:HOT_KEYS_MAX]}


class SyncCache(SyncWrapper[Cache]):
    """The blocking version of `Cache`, available as `SyncClient.cache`."""

    get = blocking(Cache.get)
    get_many = blocking(Cache.get_many)
    put = blocking(Cache.put)
    delete = blocking(Cache.delete)
    settings = blocking(Cache.settings)
    configure = blocking(Cache.configure)
    stats = blocking(Cache.stats)
    invalidate = blocking(Cache.invalidate)
    commands = blocking(Cache.commands)
    run = blocking(Cache.run)
    load = blocking(Cache.load)
