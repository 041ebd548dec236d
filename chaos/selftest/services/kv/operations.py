"""The operations on keys, and the transactions across shards."""

import asyncio
import itertools
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, around, count_back, expand, payload, recent
from tenfold.chaos.selftest.sequences.fenced_table import FENCE, FencedTable
from tenfold.chaos.selftest.sequences.replies import Incomparable
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S
from tenfold.chaos.selftest.sequences.table import LONG_S, Role, Table, operation, reply_of
from tenfold.chaos.selftest.services.kv.specification import KeysSpecification
from tenfold.chaos.selftest.services.queue.operations import ATTRIBUTES, GROUPS, PRIORITY, TIMERS, QueueTable
from tenfold.client.kv.results import (
    Compare,
    CompareAndDelete,
    CompareAndSet,
    Condition,
    Delete,
    Get,
    Increment,
    KvItem,
    Page,
    Put,
)
from tenfold.client.queue import Message
from tenfold.cluster.errors import Compacted

KEYS = ("a", "b", "c/é", "m/1", "n", "far/a")
"""Those that begin with `far/` are in a second shard."""
NEAR_KEYS = KEYS[:-1]
BINARY_KEYS = (b"m/\xfe\xff", b"m/\xff", b"m/\xff\x00", b"m/\xff\xff", b"m0")
"""The end of a prefix, and the successor of a key, are easy to get wrong here."""
VALUE = payload(128, 4096)
TEXTS = ("7", "-7", "1.5", "x", "", str(2**63 - 1), str(-(2**63)), str(2**63))
VERSIONS = ("current", "current", "absent", "outdated")
TTLS = (*SHORT_TIMERS_S, LONG_S)
EXPIRY = Maybe([*({"ttl": seconds} for seconds in TTLS), *({"ttl_ms": round(1000 * seconds)} for seconds in TTLS)])
CONSISTENCY = Maybe(["lease"])
WRITES = ("put", "delete", "increment", "compare_and_set", "compare_and_delete")
STORED_S = 0.2
"""A quiet node has passed a write on to its storage engine by then."""
EVENT_FIELDS = ("change", "key", "value", "version")
INVALID = ({"key": ""}, {"key": "k" * 4097}, {"ttl": 0}, {"ttl": 3651 * 86_400}, {"ttl": 1, "ttl_ms": 1})


def _entries(keys: Sequence[str], kinds: Sequence[str]) -> Callable[[Dice], Json]:
    """Return a source of entries: a kind, a key, a value, a version and a TTL."""
    return lambda dice: [
        [dice.choice(kinds), key, VALUE(dice), dice.choice(VERSIONS), dice.choice([None, None, *TTLS])]
        for key in dice.sample(keys, dice.randint(1, 3))
    ]


SIDES = ("left", "right")
CHANGES = ("put", "put", "put with TTL", "delete", "send", "send", "ack")


def _draw_changes(dice: Dice) -> Json:
    """Each side gets at least one, so that the transaction spans shards."""
    sides = [*SIDES, *dice.choices(SIDES, k=dice.randint(0, 2))]
    return [[dice.choice(CHANGES), side, dice.choice("ab"), VALUE(dice)] for side in sides]


class Keys(FencedTable):
    """A few keys in two shards, and a lock in the first, whose tokens fence them."""

    name = service = "kv"
    specification = KeysSpecification
    sequences = 12
    timed = ("expire",)

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._near, self._far = _tags_in_two_shards(self)
        self._lock = self._near + "lock"
        self._versions: dict[str, list[int]] = {}
        self._cursors: list[str] = []
        self._watch_tokens: dict[str, list[str]] = {}

    def initial_state(self) -> KeysSpecification:
        return KeysSpecification({tag: self._shards_of(tag).pop() for tag in (self._near, self._far)})

    def shards(self) -> set[int]:
        return self._shards_of(self._near, self._far)

    @property
    def _kv(self) -> Any:
        return self.checked(self.client.kv)

    def _key(self, key: str) -> str:
        return self.prefix + (self._far if key.startswith("far/") else self._near) + key

    async def _version(self, key: str, which: str) -> int:
        """An outdated version is one that the key has had, perhaps before it was deleted or expired."""
        entry = None if which == "absent" else await self._kv.get(self._key(key))
        current: int = entry.version if entry else 0
        seen = self._versions.setdefault(key, [])
        earlier = [version for version in seen if version != current]
        seen += [current] if current else []
        return (earlier or [max(current - 1, 1)])[-1] if which == "outdated" else current

    async def _options(self, fence: str = "", expiry: Json = None, **options: Any) -> dict[str, Any]:
        return options | await self._fence(fence) | (expiry or {})

    async def _entry(self, kind: str, key: str, value: str, version: str = "current", ttl: float | None = None) -> Any:
        name = self._key(key)
        match kind:
            case "compare_and_set":
                return CompareAndSet(name, expand(value), await self._version(key, version), ttl=ttl)
            case "compare_and_delete":
                return CompareAndDelete(name, await self._version(key, version))
            case "put":
                return Put(name, expand(value), ttl=ttl)
            case "increment":
                return Increment(name, 3 - len(value), ttl_ms=None if ttl is None else round(1000 * ttl))
        return Get(name) if kind == "get" else Delete(name)

    async def _scan(self, **options: Any) -> None:
        async def read() -> object:
            return [item async for item in self.client.kv.scan(**options)]

        await self.check("scan", read(), **options)

    async def contents(self) -> None:
        await self._scan(prefix=self.prefix)

    @operation(Role.DRAINS)
    async def remove(self) -> None:
        await self._kv.delete_prefix(self.prefix)
        await self._release()

    @operation(Role.FILLS, 5, key=KEYS, value=VALUE, expiry=EXPIRY, version=Maybe(VERSIONS), fence=FENCE)
    async def put(self, key: str, value: str, version: str = "", **options: Any) -> None:
        if version:
            options["if_version"] = await self._version(key, version)
        await self._kv.put(self._key(key), expand(value), **await self._options(**options))

    @operation(Role.FILLS, count=around(20, 100))
    async def put_many(self, count: int) -> None:
        await self._kv.batch([Put(self._key(f"m/{number}"), b"%d" % count) for number in range(count + 1)])

    @operation(Role.FILLS, 0.7, prefix=range(len(BINARY_KEYS)), reverse=FLAG)
    async def use_binary_keys(self, prefix: int, **options: Any) -> None:
        kv, keys = self.client.kv, [self._key("").encode() + key for key in BINARY_KEYS]
        names = [key.decode(errors="surrogateescape") for key in keys]

        async def scan() -> object:
            return [item async for item in kv.scan(prefix=keys[prefix], **options)]

        for key, name in zip(keys, names, strict=True):
            await self.check("put", kv.put(key, "é"), name, "é".encode())
        await self.check("scan", scan(), prefix=names[prefix], **options)
        await self.check("count", kv.count(keys[prefix]), names[prefix])
        await self.check("delete_prefix", kv.delete_prefix(keys[prefix]), names[prefix])

    @operation(Role.CHANGES, 0.5, mistake=range(len(INVALID)))
    async def put_invalid(self, mistake: int) -> None:
        await self._kv.put(**{"key": self._key("a"), "value": b"", **INVALID[mistake]})

    @operation(Role.FILLS, 2, key=KEYS, seconds=SHORT_TIMERS_S)
    async def expire(self, key: str, seconds: float = SHORT_TIMERS_S[0]) -> None:
        await self._kv.put(self._key(key), b"1", ttl=seconds)

    @operation(Role.DRAINS, 3, key=KEYS, version=Maybe(VERSIONS), fence=FENCE)
    async def delete(self, key: str, version: str = "", **options: Any) -> None:
        if version:
            options["if_version"] = await self._version(key, version)
        await self._kv.delete(self._key(key), **await self._options(**options))

    @operation(
        Role.FILLS,
        4,
        key=("n", "n", "a", "far/a"),
        delta=(1, -1, 7, 1 << 62),
        text=Maybe(TEXTS),
        expiry=EXPIRY,
        fence=FENCE,
    )
    async def increment(self, key: str, text: str | None = None, **options: Any) -> None:
        if text is not None:
            await self._kv.put(self._key(key), text.encode())
        await self._kv.increment(self._key(key), **await self._options(**options))

    @operation(Role.CHANGES, 2, key=KEYS, value=VALUE, version=VERSIONS, expiry=EXPIRY, fence=FENCE)
    async def compare_and_set(self, key: str, value: str, version: str, **options: Any) -> None:
        options["version"] = await self._version(key, version)
        await self._kv.compare_and_set(self._key(key), expand(value), **await self._options(**options))

    @operation(Role.DRAINS, key=KEYS, version=VERSIONS, fence=FENCE)
    async def compare_and_delete(self, key: str, version: str, **options: Any) -> None:
        options["version"] = await self._version(key, version)
        await self._kv.compare_and_delete(self._key(key), **await self._options(**options))

    @operation(Role.CHANGES, 2, entries=_entries([*KEYS, "a"], WRITES), fence=FENCE)
    async def batch(self, entries: Json, **options: Any) -> None:
        await self._kv.batch([await self._entry(*entry) for entry in entries], **await self._options(**options))

    @operation(Role.DRAINS, prefix=("m/1", "a", "far/"), fence=FENCE)
    async def delete_prefix(self, prefix: str, **options: Any) -> None:
        await self._kv.delete_prefix(self._key(prefix), **await self._options(**options))

    @operation(
        Role.CHANGES,
        4,
        key=KEYS,
        condition=list(map(str, Condition)),
        version=VERSIONS,
        then=_entries(NEAR_KEYS * 2, [*WRITES, "get"]),
        also=Maybe(NEAR_KEYS),
        fence=FENCE,
    )
    async def transaction(
        self, key: str, condition: str, version: str, then: Json, also: str = "", **options: Any
    ) -> None:
        operand: int | bytes = await self._version(key, version)
        if condition.startswith("value"):
            entry = await self._kv.get(self._key(key)) if version == "current" else None
            operand = entry.value if entry else b""
        compares = [Compare(self._key(key), Condition(condition), operand)]
        compares += [Compare(self._key(also), Condition.VERSION_GREATER, 0)] if also else []
        entries = [await self._entry(*entry) for entry in then]
        otherwise = Get(self._key(key)), Increment(self._key("refusals"), 1)
        await self._kv.transaction(compares, entries, otherwise, **await self._options(**options))

    @operation(
        Role.CHANGES,
        2,
        entries=_entries(KEYS, ["put", "put", "delete"]),
        token=Maybe(Dice.serial),
        raises=Maybe([False, True]),
    )
    async def commit(self, entries: Json, token: int = 0, raises: bool = False) -> None:
        writes = [await self._entry(*entry) for entry in entries]
        name = f"{self.prefix}{token}" if token else ""

        async def run_block() -> object:
            with suppress(InterruptedError):
                async with self.client.transaction(token=name) as transaction:
                    for write in writes:
                        if isinstance(write, Put):
                            await transaction.put(write.key, write.value, ttl=write.ttl_ms and write.ttl_ms / 1000)
                        else:
                            await transaction.delete(write.key)
                    if raises:
                        raise InterruptedError
            return await self.client.kv.get_many([write.key for write in writes])

        async def call() -> None:
            await self.check("commit", run_block(), writes, token=name, raises=raises)

        await (self.idempotent(call) if token else call())

    @operation(Role.READS, 2, key=KEYS, consistency=Maybe(["lease", "stale", "eventual"]))
    async def get(self, key: str, **options: Any) -> None:
        await self._kv.get(self._key(key), **options)
        await self._kv.get_many(list(map(self._key, (key, *KEYS))), **options)

    @operation(Role.READS, start=NEAR_KEYS, limit=Maybe([1, 3]), reverse=FLAG, keys_only=FLAG, consistency=CONSISTENCY)
    async def scan(self, start: str, **options: Any) -> None:
        await self._scan(start=self._key(start), end=self._key("n"), **options)

    @operation(Role.CHANGES, 4, entries=_entries(NEAR_KEYS, WRITES), limit=Maybe([1, 3]), consistency=CONSISTENCY)
    async def read_own_writes(self, entries: Json, limit: int | None = None, **options: Any) -> None:
        """Read in every way without a pause, while the nodes have the writes in memory and older values on disk."""
        keys = [self._key(key) for _kind, key, *_ in entries]
        await self._kv.batch([Put(key, b"1") for key in keys])
        await asyncio.sleep(STORED_S)
        await self.batch(entries)
        for reverse, keys_only in itertools.product((True, False), repeat=2):
            await self._scan(prefix=self._key(""), limit=limit, reverse=reverse, keys_only=keys_only, **options)
        await self._kv.get_many(keys, **options)
        await self._kv.count(self._key(""), **options)

    @operation(Role.READS, start=NEAR_KEYS, consistency=CONSISTENCY)
    async def count(self, start: str, **options: Any) -> None:
        await self._kv.count(self.prefix)
        await self._kv.count(start=self._key(start), end=self._key("n"), **options)

    @operation(Role.CHANGES, 2, key=KEYS, fence=FENCE.source)
    async def read_with_fence(self, key: str, fence: str) -> None:
        options = await self._options(fence)
        await reply_of(self._kv.get(self._key(key), **options))
        await reply_of(self._kv.get_many([self._key(key)], **options))
        await reply_of(self._kv.count(self.prefix, **options))
        await self._scan(prefix=self.prefix, **options)

    @operation(
        Role.READS,
        2,
        items=(1, 2, 30),
        position=recent,
        start=Maybe(NEAR_KEYS[:2]),
        reverse=FLAG,
        keys_only=FLAG,
        limit=Maybe([1, 3]),
        parts=(1, 2),
        loops=(False, True),
    )
    async def continue_scan(
        self, items: int, position: int = 0, start: str = "", parts: int = 1, loops: bool = False, **options: Any
    ) -> None:
        """Read pages or leave loops, and resume from the cursor. The first may be old, or that of another scan."""
        options |= {"start": self._key(start), "end": self.prefix + "~"} if start else {"prefix": self.prefix}

        async def read_parts(cursor: str | None) -> Page:
            scan = self.client.kv.scan(cursor=cursor, **options)
            scanned: list[KvItem] = []
            for part in range(1, parts + 1):
                if not loops:
                    scanned += (await scan.page(items)).items
                    continue
                async for item in scan:
                    scanned.append(item)
                    if len(scanned) == part * items:
                        break
            return Page(scanned, scan.cursor)

        cursor = count_back([None, *self._cursors], position)
        for _ in range(2):
            cursor = (
                await self.check("scan", read_parts(cursor), items=parts * items, cursor=cursor, **options)
            ).cursor
            self._cursors += [cursor] if cursor else []

    @operation(
        Role.CHANGES,
        2,
        key=Maybe(NEAR_KEYS),
        position=recent,
        is_foreign=Maybe([False, False, True]),
        entries=Maybe(_entries(NEAR_KEYS, ["put", "put", "delete"])),
        stops_after=Maybe([0, 1, 1, 2]),
        is_replaced=FLAG,
    )
    async def continue_watch(
        self,
        key: str = "",
        position: int = 0,
        is_foreign: bool = False,
        entries: Json = (),
        stops_after: int | None = None,
        is_replaced: bool = False,
    ) -> None:
        """Read the changes from an earlier token, up to a new write. The token may be another watch's.

        The watch may stop after a few events, even within a batch. It then starts again, or a new one takes its token.
        """
        watched: dict[str, Any] = {"key": self._key(key)} if key else {"prefix": self._key("")}
        tokens = self._watch_tokens.setdefault(key, [])
        usable = self._watch_tokens.get("", []) if is_foreign else tokens
        token = count_back(usable, position) if usable else None
        new_watch = partial(self.client.kv.watch, **watched)
        watches = [new_watch(token=token)]
        events: list[Json] = []

        async def start() -> str:
            with _unless_compacted():
                await watches[-1].start()
            return watches[-1].token

        async def has_read_up_to(version: int, count: int | None = None) -> bool:
            async for event in watches[-1]:
                events.append({"token": event.token} | {name: getattr(event, name) for name in EVENT_FIELDS})
                if (is_last := event.version == version and event.change == "put") or len(events) == count:
                    return is_last
            return True

        async def read_up_to(version: int) -> list[Json]:
            with _unless_compacted():
                if stops_after == 0 or not await has_read_up_to(version, stops_after):
                    await watches[-1].stop()
                    watches.extend([new_watch(token=watches[-1].token)] if is_replaced else [])
                    await has_read_up_to(version)
            return events

        try:
            tokens.append(await self.check("start_watch", start(), token=token, **watched))
            if entries:
                await self.batch(entries)
            version = await self._kv.put(self._key(key or "watched"), b"")
            await self.check("watch", read_up_to(version), token=token, **watched)
        finally:
            await watches[-1].stop()
        tokens += [event["token"] for event in events]


@contextmanager
def _unless_compacted() -> Iterator[None]:
    try:
        yield
    except Compacted:
        raise Incomparable("other clients have filled the change feed") from None


def _tags_in_two_shards(table: Table) -> tuple[str, str]:
    """Return two hash tags of a sequence, which are in different shards if the cluster has several."""
    transactions = table.side.client.txn
    tags = ("{" + f"{table.prefix}{number}" + "}" for number in itertools.count())
    first = next(tags)
    shard = transactions.shard_of(first.encode())
    return first, next(tag for tag in tags if transactions.shards == 1 or transactions.shard_of(tag.encode()) != shard)


class Transactions(QueueTable):
    """Two *sides* in different shards, each with a few keys and a queue, which change by two-phase commit."""

    name = "transactions"
    service = "kv"
    sequences = 5
    opening = ()
    emptying = "drain"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._tags = dict(zip(SIDES, _tags_in_two_shards(self), strict=True))
        self._received: dict[str, list[Message]] = {side: [] for side in SIDES}

    def _queue(self, side: str) -> str:
        return self._tags[side] + "jobs"

    def _names(self) -> Sequence[str]:
        return list(map(self._queue, SIDES))

    def shards(self) -> set[int]:
        return self._shards_of(*self._names())

    async def contents(self) -> None:
        await self._read_keys(*(self._tags[side] + key for side in SIDES for key in "ab"))
        for side in SIDES:
            await self._describe(self._queue(side))

    async def remove(self) -> None:
        await self.commit([["delete", side, key, ""] for side in SIDES for key in "ab"])
        await self.drain()
        for side in SIDES:
            await reply_of(self._queues.drop(self._queue(side)))

    @operation(
        Role.FILLS,
        10,
        changes=_draw_changes,
        position=recent,
        token=Maybe(Dice.serial),
        priority=PRIORITY,
        group=Maybe(GROUPS),
        delay=Maybe(TIMERS),
        attributes=ATTRIBUTES,
    )
    async def commit(self, changes: Json, position: int = 0, token: int = 0, **of_sends: Any) -> None:
        """An outdated receipt makes one shard refuse, and the other must then discard its part."""
        calls: list[tuple[str, tuple[object, ...], dict[str, Any]]] = []
        for kind, side, key, value in changes:
            if kind == "send":
                calls.append((kind, (self._queue(side), self._body(value)), of_sends))
            elif kind == "delete":
                calls.append((kind, (self._tags[side] + key,), {}))
            elif kind != "ack":
                calls.append(("put", (self._tags[side] + key, expand(value)), {} if kind == "put" else {"ttl": LONG_S}))
            elif self._received[side]:
                message = count_back(self._received[side], position)
                if (kind, (message,), {}) not in calls:
                    calls.append((kind, (message,), {}))
        name = f"{self.prefix}{next(self._serials)}" if token else ""

        async def run_block() -> None:
            async with self.client.transaction(token=name) as transaction:
                for method, positional, keywords in calls:
                    await getattr(transaction, method)(*positional, **keywords)
            for side in SIDES:  # A read finishes what a queue has only prepared, before any later message.
                await self.client.queue.state(self._queue(side))

        async def call() -> None:
            await self.check("commit", run_block(), calls, token=name)

        await (self.idempotent(call) if token else call())
        await self.contents()

    @operation(Role.FILLS, 5, changes=_draw_changes, token=Dice.serial)
    async def commit_once(self, changes: Json, token: int) -> None:
        await self.commit(changes, token=token)

    @operation(Role.CHANGES, 4, side=SIDES, visibility=(0, LONG_S, LONG_S))
    async def receive(self, side: str, visibility: float = LONG_S) -> None:
        self._received[side] += await self._receive(self._queue(side), count=2, visibility=visibility)

    @operation(Role.DRAINS)
    async def drain(self) -> None:
        for side in SIDES:
            await self._drain(self._queue(side))


TABLES = (Keys, Transactions)
