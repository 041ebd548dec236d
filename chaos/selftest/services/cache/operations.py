"""The operations on Redis's data types in each kind of database, which are compared with a twin.

Two databases have almost no memory on the cluster, and plenty on the twin. Their values are therefore read back from
their stored form after most commands, and not only after a failover.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from types import MappingProxyType
from typing import Any

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, expand, payload
from tenfold.chaos.selftest.sequences.replies import UNLESS_FORGOTTEN, WRONG, Failed
from tenfold.chaos.selftest.sequences.table import (
    Role,
    Side,
    Table,
    long_timers,
    operation,
    replies_of,
)
from tenfold.chaos.selftest.services.cache.databases import (
    EXPIRING_DATABASE,
    FLUSHED_DATABASE,
    SMALL_BOUND_DATABASE,
    SMALL_DURABLE_DATABASE,
    STORES,
    UNAVAILABLE,
    configure_databases,
)
from tenfold.chaos.selftest.services.cache.native_operations import CachedValues
from tenfold.chaos.selftest.services.cache.redis_commands import (
    FUTURE_S,
    KEYS,
    VALUES,
    draw_command,
    draw_creation,
    draw_edits,
    favourite_type,
    fill_in,
    to_words,
)
from tenfold.chaos.selftest.workloads.generic.redis_pool import ConnectionPool
from tenfold.client.cache.connection import Connection, RedisCommand, RedisReply
from tenfold.client.cache.settings import CACHE_DATABASE, MAIN_DATABASE, POLICIES, WRITE_THROUGH_DATABASE
from tenfold.cluster.errors import InvalidArgument

RECONNECT_PAUSE_S = 0.2
WATCH_ATTEMPTS = 3
"""A failover or another sequence's invalidation aborts a transaction. Repeating it shows that it had no effect."""
VALUE = payload(2048, 4096)
TTL = Maybe(lambda dice: None if dice.conditions.has_clock_faults else VALUES["ttl"](dice))
TAGS = ("red", "blue")
NAMED_CHARACTERS_MAX = 48
"""The name of a field becomes a digest if it has over `TEXT_BYTES_MAX` bytes."""

READS = MappingProxyType(
    {
        b"string": "GET {}",
        b"list": "LRANGE {} 0 -1",
        b"hash": "HGETALL {}",
        b"set": "SMEMBERS {}",
        b"zset": "ZRANGE {} 0 -1 WITHSCORES",
        b"stream": "XINFO STREAM {} FULL COUNT 0",
    }
)
REPEATABLE = frozenset(
    command.split()[0].encode()
    for command in (*READS.values(), "TYPE", "EXISTS", "DUMP", "PTTL", "PEXPIRETIME", "HPTTL", "HPEXPIRETIME")
)
"""The reads that writing steps contain. They change nothing, even if they arrive late."""
BLOCKING_POPS = ("BL", "BR", "BZ")
UNORDERED = (b"SMEMBERS", b"SPOP", b"KEYS")
CLOCK_MS_MIN = 10**11
"""A number in the description of a stream is this large only if it comes from a node's clock."""


class _SingleAttemptPool(ConnectionPool):
    """Redis cannot recognise a repeated command, so a broken connection leaves a write's outcome unknown.

    No read can settle that outcome, because the write may still be on its way from one node to another.
    """

    async def execute(self, db: int, *commands: RedisCommand, deadline_s: float | None = None) -> list[RedisReply]:
        if all(command[0] in REPEATABLE for command in commands):
            try:
                return await super().execute(db, *commands, deadline_s=deadline_s)
            except Failed as failure:
                if isinstance(failure.__cause__, TimeoutError):  # More waiting would make a slow host look like a hang.
                    raise
        return await super().execute(db, *commands, deadline_s=deadline_s)

    @asynccontextmanager
    async def borrow(self, db: int) -> AsyncIterator[Connection]:
        connection = None
        try:
            async with super().borrow(db) as idle:
                if idle.reader.at_eof():
                    raise ConnectionError("the node has closed the connection")
                connection = idle
                yield connection
        except OSError as error:
            if connection is None:  # Nothing was sent, so the pool may try again.
                await asyncio.sleep(RECONNECT_PAUSE_S)
                raise
            raise Failed(f"the connection failed: {error!r}") from error
        except InvalidArgument as error:
            _error_text(error)
            raise


def _error_text(error: Exception) -> str:
    if UNAVAILABLE.search(str(error)):
        raise Failed(str(error))
    return f"error {error}"


def _tidy(command: RedisCommand, reply: RedisReply) -> RedisReply:
    if isinstance(reply, Exception):
        return _error_text(reply)
    return sorted(reply) if command[0] in UNORDERED and isinstance(reply, list) else reply


def _by_command(commands: Sequence[str], replies: Sequence[object]) -> dict[str, object]:
    """Name each reply after its command, so that a difference shows which one it was."""
    pairs = enumerate(zip(commands, replies, strict=True), 1)
    return {
        f"the reply to command {number} ({shorten(command, NAMED_CHARACTERS_MAX)})": reply
        for number, (command, reply) in pairs
    }


def _pairs(reply: RedisReply) -> dict[Any, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _without_clock_times(reply: RedisReply) -> RedisReply:
    if isinstance(reply, list):
        return list(map(_without_clock_times, reply))
    return "a time" if isinstance(reply, int) and reply >= CLOCK_MS_MIN else reply


def _expiry(at_ms: int, remaining_ms: int) -> int:
    """Return a date that a command has chosen exactly, and otherwise what remains of the TTL."""
    return long_timers(remaining_ms / 1000) if 0 < at_ms < 1000 * FUTURE_S else at_ms


def _draw_filling(dice: Dice) -> list[str]:
    """A stream grows by single entries, and most of its commands need a group with pending ones."""
    if favourite_type(dice) != "stream":
        return [draw_creation(dice)]
    key = VALUES["key"](dice)
    entries = [f"XADD {key} {dice.serial()}-0 n 1" for _ in range(dice.choice((1, 3, 5, 130)))]
    group = [f"XGROUP CREATE {key} g 0", fill_in(dice, f"XREADGROUP GROUP g ann [COUNT_2] STREAMS {key} >")]
    return entries + dice.favourite("group", (group, group, []))


def _seldom(dice: Dice) -> bool:
    return dice.randrange(8) == 0


def _draw_commands(dice: Dice, **options: Any) -> list[str]:
    return [draw_command(dice, **options) for _ in range(dice.randint(1, 5))]


class CacheTable(Table):
    """Three keys with one hash tag, because a crash may leave a command on several shards partly applied."""

    service = "cache"
    uses_native_requests = False
    databases: tuple[int, ...]
    """The sequences take these in turn."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.db = self.databases[self.number % len(self.databases)]
        self.tag = "{" + self.prefix + "}"
        self.cache = self.client.cache
        self.pool = _SingleAttemptPool(self.client._context)

    @property
    def _redis_set_up(self) -> tuple[str, ...]:
        """Many generated commands are refused, so the program's `redis` returns errors instead of raising them."""
        return (
            "import os",
            "from redis import Redis",
            "pipeline = Redis.from_url(os.environ['REDIS_URL']).pipeline(transaction=False)",
            "redis = lambda *words: pipeline.execute_command(*words).execute(raise_on_error=False)[0]",
            f"redis(b'SELECT', {self.db})",
        )

    async def close(self) -> None:
        await self.pool.close_idle()

    def _name(self, key: str) -> str:
        return key.replace("@", self.tag)

    def _words(self, command: str) -> RedisCommand:
        return tuple(to_words(command, self.tag))

    async def _send(self, *commands: str | RedisCommand) -> list[RedisReply]:
        """Send a pipeline. If a reply is an error, that takes the place of all."""
        pipeline = [self._words(command) if isinstance(command, str) else command for command in commands]
        for words in pipeline:
            self.calls.add_call("redis", words, {}, set_up=self._redis_set_up)
        try:
            return list(map(_tidy, pipeline, await self.pool.execute(self.db, *pipeline), strict=False))
        except InvalidArgument as error:
            return [_error_text(error)] * len(pipeline)

    async def _read(self, key: str) -> object:
        kind, at_ms, remaining_ms = await self._send(f"TYPE {key}", f"PEXPIRETIME {key}", f"PTTL {key}")
        if kind not in READS:
            return None if kind == b"none" else kind
        (value,) = await self._send(READS[kind].format(key))
        if kind == b"hash" and value:
            value = _pairs(value)
            fields: RedisCommand = self._name(key).encode(), b"FIELDS", len(value), *value
            expiries = map(_expiry, *await self._send((b"HPEXPIRETIME", *fields), (b"HPTTL", *fields)), strict=False)
            entries = zip(value.items(), expiries, strict=False)
            value = {field: {"value": content, "expiry": expiry} for (field, content), expiry in entries}
        elif kind == b"stream" and isinstance(value, list):
            value = _pairs(_without_clock_times(value))
            value[b"groups"] = list(map(_pairs, value[b"groups"]))
        return {kind: value, "expiry": _expiry(at_ms, remaining_ms)}

    async def contents(self) -> dict[str, object]:
        return {key: await self._read(key) for key in KEYS}

    async def remove(self) -> None:
        await self._send(f"DEL {' '.join(KEYS)}")


class StoredKeys(CacheTable):
    """The operations of databases that lose nothing."""

    async def _transact(self, commands: list[str], watches: bool) -> object:
        for _attempt in range(WATCH_ATTEMPTS):
            *_, replies = await self._send(*(["WATCH @a"] if watches else []), "MULTI", *commands, "EXEC")
            is_aborted = watches and replies is None
            if not is_aborted:
                if not isinstance(replies, list) or len(replies) != len(commands):
                    return replies
                return _by_command(commands, list(map(_tidy, map(self._words, commands), replies, strict=False)))
        raise Failed(f"WATCH aborted the transaction {WATCH_ATTEMPTS} times, although its key had not changed")

    @operation(Role.FILLS, 8, commands=_draw_filling)
    async def fill(self, commands: list[str]) -> object:
        return await self._transact(commands, watches=False) if commands[1:] else await self._send(*commands)

    @operation(Role.CHANGES, key=KEYS, target=KEYS)
    async def restore(self, key: str, target: str) -> object:
        (dump,) = await self._send(f"DUMP {key}")
        if not isinstance(dump, bytes):
            return dump
        return await self._send((*self._words(f"RESTORE {target} 0"), dump, b"REPLACE"))

    @operation(Role.READS)
    async def list_keys(self) -> object:
        return await self._send("KEYS @*")


class DurableKeys(StoredKeys):
    name = "durable"
    sequences = 32
    databases = (MAIN_DATABASE, SMALL_DURABLE_DATABASE)
    excluded = MappingProxyType(
        {
            "CACHE": "`invalidate` runs the same code.",
            "EVALSHA": "It is EVAL, unless a restart has emptied the cache of scripts.",
            "FLUSHALL": "It would delete the keys of all other sequences and workloads.",
        }
    )

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        if self.number == 1:  # No later sequence can use it, since a FLUSHDB of unknown outcome may still arrive.
            self.db = FLUSHED_DATABASE
        self._library = ""

    @classmethod
    async def prepare(cls, side: Side) -> None:
        await configure_databases(side)

    async def contents(self) -> dict[str, object]:
        contents = await super().contents()
        if self.db == FLUSHED_DATABASE:
            contents["size"] = await self._send("DBSIZE")
        return contents

    @operation(Role.FILLS, 25, command=draw_command)
    async def run(self, command: str) -> object:
        if command.startswith(BLOCKING_POPS):
            # Its elements return if the node dies before it has confirmed their delivery, as the next write does.
            return await self._send(command, "SET @popped 1", "DEL @popped")
        return await self._send(command)

    @operation(Role.CHANGES, 6, commands=draw_edits)
    async def edit_large_value(self, commands: list[str]) -> object:
        """Each command has a commit of its own, which writes only the changed records."""
        return _by_command(commands, [await self.run(command) for command in commands])

    @operation(Role.CHANGES, 6, tag=TAGS)
    async def tag_all(self, tag: str) -> object:
        """No read returns tags. Only `invalidate` and `remove` show them, so many keys need one."""
        return await self._send(*(f"TAG {key} @{tag}" for key in KEYS))

    @operation(Role.DRAINS, 6, commands=_draw_commands, watches=_seldom)
    async def transaction(self, commands: list[str], watches: bool) -> object:
        return await self._transact(commands, watches)

    @operation(Role.CHANGES, 0.5, key=KEYS, start=("RPUSH {}", "HSET {} 1", "APPEND {}"), value=payload(262_144))
    async def add_large_element(self, key: str, start: str, value: str) -> object:
        """A record of over 256 KiB is stored in pieces."""
        return await self._send(f"{start.format(key)} {value}")

    @operation(Role.CHANGES, 2, command=draw_command, fails=FLAG)
    async def script(self, command: str, fails: bool = False) -> object:
        words = self._words(command)
        script = b"local reply = redis.call(unpack(ARGV)) " + (b"error('late')" if fails else b"return reply")
        (reply,) = await self._send((b"EVAL", script, 0, *words))
        return _tidy(words, reply)

    @operation(Role.CHANGES, 0.3, key=KEYS)
    async def call_function(self, key: str) -> object:
        """A node may learn of a library late, so the reply to a load shows whether the library was kept."""
        name = self.prefix.replace("-", "_")
        function = "function(keys) return redis.call('APPEND', keys[1], 'f') end"
        code = f"#!lua name={name}\nredis.register_function('{name}', {function})".encode()
        self._library = name
        loaded = await self._send((b"FUNCTION", b"LOAD", code))
        await self._send((b"FUNCTION", b"LOAD", b"REPLACE", code))
        return {"FUNCTION LOAD": loaded, "FCALL": await self._send(f"FCALL {name} 1 {key}")}

    @operation(Role.DRAINS, tag=(*TAGS, *TAGS, ""))
    async def invalidate(self, tag: str) -> object:
        if tag and self.db != MAIN_DATABASE:  # It breaks every WATCH in the database, also those of workloads.
            return await self.cache.invalidate(db=self.db, tag=self.tag + tag)
        return await self.cache.invalidate(db=self.db, prefix=self.tag + "b")

    @operation(Role.DRAINS)
    async def flush(self) -> object:
        return await self._send("FLUSHDB") if self.db == FLUSHED_DATABASE else None

    @operation(Role.CHANGES, 0.3, policy=POLICIES)
    async def configure(self, policy: str) -> object:
        await self.cache.configure(SMALL_DURABLE_DATABASE, policy=policy)
        return (await self.cache.settings())[self.db].write

    async def remove(self) -> Any:
        await self._send("SET @by-tag 1", f"TAG @by-tag @{TAGS[0]}")  # It also has the prefix that `invalidate` uses.
        tagged = {f"keys invalidated by the tag {tag}": await self.invalidate(tag) for tag in TAGS}
        if await self._send("DEL @by-tag") == [1]:
            return {WRONG: "a key survived its invalidation"}
        await super().remove()
        return tagged | {"FUNCTION DELETE": self._library and await self._send(f"FUNCTION DELETE {self._library}")}


NOT_IN_STORE = (
    "$date",  # Keys expire by shard time there, so a date becomes a TTL.
    "TAG",  # Tags belong to the cached copy.
)


class BoundKeys(StoredKeys):
    name = "bound"
    sequences = 12
    databases = (WRITE_THROUGH_DATABASE, SMALL_BOUND_DATABASE)

    def _stored_name(self, key: str) -> str:
        return STORES[self.db] + self._name(key)

    @operation(Role.FILLS, 20, command=partial(draw_command, avoiding=NOT_IN_STORE))
    async def run(self, command: str) -> object:
        return await self._send(command)

    @operation(Role.DRAINS, 4, commands=partial(_draw_commands, avoiding=NOT_IN_STORE), watches=_seldom)
    async def transaction(self, commands: list[str], watches: bool) -> object:
        return await self._transact(commands, watches)

    @operation(Role.CHANGES, 4, key=KEYS, value=Maybe(VALUE), ttl=TTL)
    async def write_to_store(self, key: str, value: str = "", **options: Any) -> object:
        if value:
            await self.client.kv.put(self._stored_name(key), expand(value), **options)
        else:
            await self.client.kv.delete(self._stored_name(key))
        return await self._read(key)

    @operation(Role.CHANGES, 4, key=KEYS, head_start_ms=(0, 1, 2, 5))
    async def race_with_store(self, key: str, head_start_ms: int) -> object:
        """Either write may win, but the cache must then agree with the store."""

        async def put() -> object:
            await asyncio.sleep(head_start_ms / 1000)
            return await self.client.kv.put(self._stored_name(key), "stored")

        await replies_of([self._send(f"SET {key} cached"), put()])
        stored = await self.client.kv.get(self._stored_name(key))
        cached, _ = await self._send(f"GET {key}", f"DEL {key}")
        return None if cached == (stored and stored.value) else {WRONG: "the cache disagreed with its store"}

    @operation(Role.DRAINS)
    async def invalidate(self) -> None:
        """It counts the copies in memory, which may differ."""
        await self.cache.invalidate(db=self.db, prefix=self.tag)


class VolatileKeys(CacheTable):
    """A key may be forgotten at any time, so no write depends on its value, and none has a reply to compare."""

    name = "volatile"
    sequences = 5
    databases = (CACHE_DATABASE, EXPIRING_DATABASE)

    async def _read(self, key: str) -> object:
        value = await super()._read(key)
        was_forgotten_meanwhile = value is not None and await self._send(f"EXISTS {key}") == [0]
        return {UNLESS_FORGOTTEN: None if was_forgotten_meanwhile else value}

    @operation(Role.FILLS, 6, command=draw_creation, ttl=TTL, tag=Maybe(TAGS))
    async def replace(self, command: str, ttl: int | None = None, tag: str = "") -> None:
        key = command.split()[1]
        await self._send(f"DEL {key}", command)
        if ttl:
            await self._send(f"EXPIRE {key} {ttl}")
        if tag:
            await self._send(f"TAG {key} @{tag}")

    @operation(Role.DRAINS, tag=TAGS)
    async def invalidate(self, tag: str) -> object:
        await self.cache.invalidate(db=self.db, tag=self.tag + tag)
        return await self.contents()

    @operation(Role.READS, 2, key=KEYS)
    async def get(self, key: str) -> object:
        return await self._read(key)


TABLES = (CachedValues, DurableKeys, BoundKeys, VolatileKeys)
