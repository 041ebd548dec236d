"""The operations of `client.cache` on each kind of database, which are checked against the specification."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any, NamedTuple

import msgspec

from tenfold.chaos.selftest.history import Json
from tenfold.chaos.selftest.sequences.dice import FLAG, Dice, Maybe, expand, payload
from tenfold.chaos.selftest.sequences.replies import Failed, Incomparable
from tenfold.chaos.selftest.sequences.specified_table import SHORT_TIMERS_S, SpecifiedTable
from tenfold.chaos.selftest.sequences.table import LONG_S, POLL_S, Role, Side, operation, reply_of, with_true_clocks
from tenfold.chaos.selftest.services.cache.databases import (
    CONFIGURED_DATABASE,
    EXPIRING_DATABASE,
    SMALL_BOUND_DATABASE,
    SPECIFIED_DURABLE_DATABASE,
    STORES,
    UNAVAILABLE,
    WRITE_BACK_DATABASE,
    configure_databases,
)
from tenfold.chaos.selftest.services.cache.load_caller import LoadCaller
from tenfold.chaos.selftest.services.cache.specification import WAITS, CacheSpecification
from tenfold.client.cache import Cache
from tenfold.client.cache.settings import CACHE_DATABASE, POLICIES, WRITE_THROUGH_DATABASE, WRITES, Settings, key_prefix
from tenfold.cluster.errors import InvalidArgument

DATABASES = (
    EXPIRING_DATABASE,
    SPECIFIED_DURABLE_DATABASE,
    WRITE_THROUGH_DATABASE,
    CACHE_DATABASE,
    WRITE_BACK_DATABASE,
    SMALL_BOUND_DATABASE,
)
"""The sequences take these in turn."""
KEYS = ("a", "b1", "b2")
TAGS = ("red", "blue")
VALUE = payload(2048)
TTL = Maybe(lambda dice: None if dice.conditions.has_clock_faults else dice.choice((*SHORT_TIMERS_S, LONG_S)))
LIFETIMES: tuple[Callable[[float], dict[str, float]], ...] = (
    lambda seconds: {"ttl": seconds},
    lambda seconds: {"ttl": seconds, "stale": LONG_S},
    lambda seconds: {"ttl": seconds + 100, "ahead": 100},
    lambda seconds: {"ttl": seconds + 2, "ahead": 2, "stale": 2},
)
"""The options of a load whose value needs another after `seconds`."""
STORE_CHANGES = ("put in store", "delete from store")
"""A database without a store gets them itself."""
CHANGES = ("put", "delete", "SET", "DEL", "APPEND", "prefix", "tag", *STORE_CHANGES)
LOADER_S = (0.3, 0.3, 1.5, 3.5)
"""The longest outlasts a lease that is not renewed."""
INVALID_CALLS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("put", {"ttl": 0}),
    ("put", {"db": 16}),
    ("load", {"stale": 1}),
    ("load", {"ahead": 1}),
    ("load", {"ttl": 1, "ahead": 1}),
    ("invalidate", {}),
    ("invalidate", {"prefix": "a", "tag": "a"}),
    ("configure", {"policy": "random"}),
    ("configure", {"max_memory": -1}),
    ("configure", {"jitter": 2}),
    ("configure", {"write": "none", "store": "seq-own/"}),
    ("configure", {"write": "back", "store": "seq-"}),  # It overlaps the prefixes of two databases.
    ("configure", {"write": "back", "store": "{a}"}),
)


def _draw_changes(dice: Dice) -> Json:
    """Return what happens while a loader runs. A change is of the loaded key, unless it names another."""
    keys = ("", "", "", *KEYS)
    return [[dice.choice(CHANGES), dice.choice(keys), VALUE(dice)] for _ in range(dice.choice((0, 1, 1, 2)))]


class Shared(NamedTuple):
    settings: list[Settings]
    other_client: Cache
    """It has the connections of the first, but the nodes take it for another holder of leases."""


class CachedValues(SpecifiedTable):
    """Three keys without a hash tag. A TTL follows a node's wall clock, so a run with clock faults has none."""

    name = "values"
    service = "cache"
    specification = CacheSpecification
    sequences = 18
    uses_native_requests = False
    routine = "reload"
    timed = ("expire", "load_until")

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.db = DATABASES[self.number % len(DATABASES)]
        self._store = STORES.get(self.db, "")
        self._lifetimes: dict[str, dict[str, float]] = {}

    @classmethod
    async def prepare(cls, side: Side) -> Shared:
        await configure_databases(side)
        return Shared(await side.client.cache.settings(), Cache(side.client._context, side.client.kv))

    @property
    def _owns_settings(self) -> bool:
        return self.number == 1

    def initial_state(self) -> CacheSpecification:
        known = [*DATABASES, *([CONFIGURED_DATABASE] if self._owns_settings else [])]
        return CacheSpecification(self.db, {db: msgspec.structs.asdict(self.shared.settings[db]) for db in known})

    def shards(self) -> set[int]:
        prefix = key_prefix(self.db, self.shared.settings[self.db]).decode()
        return self._shards_of(*(prefix + self.prefix + key for key in KEYS))

    @property
    def _cache(self) -> Any:
        return self.checked(self.client.cache)

    async def _run(self, *words: str | bytes) -> None:
        async def run() -> object:
            try:
                return await self.client.cache.run(*words, db=self.db)
            except InvalidArgument as error:
                if UNAVAILABLE.search(error.message):
                    raise Failed(error.message) from None
                raise

        await self.check("run", run(), *words, db=self.db)

    async def _get(self, key: str) -> object:
        """Read a key, also from the store. The reads after each write keep the possible states few."""
        name = self.prefix + key
        if self._store:
            await self.check("get_from_store", self.client.kv.get(self._store + name), name)
        return await self._cache.get(name, db=self.db)

    async def contents(self) -> None:
        for key in KEYS:
            if await self._get(key) is not None:
                await self._run("PTTL", self.prefix + key)

    async def _change(self, kind: str, key: str, value: str, **options: Any) -> None:
        name, data, kv = self.prefix + key, expand(value), self.client.kv
        match kind:
            case "put in store" if self._store:
                await self.check("put_in_store", kv.put(self._store + name, data, **options), name, data, **options)
            case "delete from store" if self._store:
                await self.check("delete_from_store", kv.delete(self._store + name), name)
            case "put" | "put in store":
                await self._cache.put(name, data, db=self.db, **options)
            case "delete" | "delete from store":
                await self._cache.delete(name, db=self.db)
            case "prefix":
                await self.invalidate(prefix=key[0])
            case "tag":
                await self.invalidate(tag=TAGS[len(data) % len(TAGS)])
            case _:
                await self._run(kind, name, *([] if kind == "DEL" else [data]))
        await self._get(key)

    @operation(Role.FILLS, 3, key=KEYS, value=VALUE, ttl=TTL)
    async def put(self, key: str, value: str, **options: Any) -> None:
        await self._change("put", key, value, **options)

    @operation(Role.FILLS, 3, with_true_clocks, key=KEYS, value=VALUE, seconds=SHORT_TIMERS_S, in_store=FLAG)
    async def expire(self, key: str, value: str, seconds: float, in_store: bool = False) -> None:
        ttl = None if self.side.conditions.has_clock_faults else seconds  # A lull calls it regardless.
        await self._change("put in store" if in_store else "put", key, value, ttl=ttl)

    @operation(Role.FILLS, 5, key=KEYS, value=VALUE, kind=STORE_CHANGES)
    async def overwrite_in_store(self, key: str, value: str, kind: str) -> None:
        """Change a key that the cache certainly has a copy of."""
        await self._change("put", key, value)
        await self._change(kind, key, f"{value}0")

    @operation(Role.CHANGES, 4, kind=CHANGES, key=KEYS, value=VALUE)
    async def change(self, kind: str, key: str, value: str) -> None:
        await self._change(kind, key, value)

    @operation(Role.DRAINS, key=KEYS)
    async def delete(self, key: str) -> None:
        await self._cache.delete(self.prefix + key, db=self.db)
        await self._get(key)

    @operation(Role.DRAINS, 2, prefix=("a", "b"), tag=Maybe(TAGS))
    async def invalidate(self, prefix: str = "", tag: str = "") -> None:
        selection = {"tag": self.prefix + tag} if tag else {"prefix": self.prefix + prefix}
        await self._cache.invalidate(db=self.db, **selection)
        await self._cache.get_many([self.prefix + key for key in KEYS], db=self.db)

    @operation(Role.DRAINS, 0.3)
    async def remove(self) -> None:
        for key in KEYS:
            await self.delete(key)

    @operation(Role.READS, 2, key=KEYS)
    async def get(self, key: str) -> None:
        await self._cache.get_many([self.prefix + name for name in (key, "missing", key)], db=self.db)
        await self._run("GET", self.prefix + key)
        await self._run("PTTL", self.prefix + key)

    @operation(
        Role.FILLS,
        8,
        key=KEYS,
        value=VALUE,
        tags=Maybe([TAGS[:1], TAGS[1:], TAGS]),
        raises=Maybe([False, False, True]),
        changes=_draw_changes,
        loader_s=Maybe(LOADER_S),
        second_caller=Maybe(["same client", "other client"]),
        finishes_last=FLAG,
    )
    async def load(self, key: str, value: str, tags: Json = (), **course: Any) -> None:
        """Load a key with its last lifetime. A key without one is deleted first, because it would stay fresh."""
        if not self._lifetimes.get(key):
            await self.delete(key)
        options: dict[str, Any] = {**self._lifetimes.get(key, {}), "db": self.db}
        if tags and (not self._store or tags[1:]):  # A bound database refuses them.
            options["tags"] = [self.prefix + tag for tag in tags]
        async with AsyncExitStack() as callers:
            await self._load(callers, key, value, options, **course)
        self.has_lost_track = False
        await self._get(key)

    async def _load(
        self,
        callers: AsyncExitStack,
        key: str,
        value: str,
        options: dict[str, Any],
        raises: bool = False,
        changes: Json = (),
        loader_s: float = 0,
        second_caller: str = "",
        finishes_last: bool = False,
    ) -> None:
        name = self.prefix + key
        first = LoadCaller(
            self, self.side.client.cache, name, expand(value), raises and "ahead" not in options, **options
        )
        callers.push_async_callback(first.close)
        await self.check("load", first.advance(), name, first.data, **options)
        if not first.has_started:
            return
        self.has_lost_track = True  # Any failure leaves a loader running.
        await asyncio.sleep(loader_s)
        for kind, other_key, other_value in changes:
            await self._change(kind, other_key or key, other_value)
        if not second_caller:
            await self._finish(first)
            return
        options.pop("ahead", None)  # It might join the first caller's refresh, which has no end to wait for.
        is_same_client = second_caller == "same client"
        cache = self.side.client.cache if is_same_client else self.shared.other_client
        had_value = await self._get(key) is not None
        self.calls.add(f"# The next call is from the {second_caller}.")
        second = LoadCaller(self, cache, name, first.data + b"2", False, **options)
        callers.push_async_callback(second.close)
        state = await self.check("load", self._observe(second, had_value), name, second.data, **options)
        if state["runs_loader"] and finishes_last:
            await self._finish(second)
        await self._finish(first)
        if state == {"runs_loader": False, "reply": WAITS}:
            arguments = {**options, "is_same_client": is_same_client}
            await self.check("keep_waiting", second.advance(), name, second.data, **arguments)
        if second.has_started and not (state["runs_loader"] and finishes_last):
            await self._finish(second)

    async def _observe(self, caller: LoadCaller, had_value: bool) -> dict[str, object]:
        """Return how far a caller gets while another's loader runs. It must not wait as long as there is a value."""
        await asyncio.sleep(POLL_S)
        while had_value and caller.is_waiting:
            if await self.side.client.cache.get(caller.key, db=self.db) is None:
                raise Incomparable("the stale value went missing while a caller read it")
            await asyncio.sleep(POLL_S)
        return await caller.state()

    async def _finish(self, caller: LoadCaller) -> None:
        options = {"raises": caller.raises, "has_caller": not caller.task.done()}
        await self.check("finish_load", caller.finish(), caller.key, caller.data, **options)

    @operation(
        Role.FILLS,
        4,
        with_true_clocks,
        key=KEYS,
        value=VALUE,
        seconds=SHORT_TIMERS_S,
        lifetime=range(len(LIFETIMES)),
        tags=Maybe([TAGS[:1]]),
    )
    async def load_until(self, key: str, value: str, seconds: float, lifetime: int, tags: Json = ()) -> None:
        await self.delete(key)
        self._lifetimes[key] = {} if self.side.conditions.has_clock_faults else LIFETIMES[lifetime](seconds)
        await self.load(key, value, tags)

    @operation(Role.CHANGES, 2, value=VALUE, pause_s=Maybe([0.4, 2.1]), tags=Maybe([TAGS[1:], TAGS]))
    async def reload(self, value: str, pause_s: float = 0, tags: Json = ()) -> None:
        """Load each key that has a lifetime again, which shows whether `ahead` or `stale` has begun."""
        await asyncio.sleep(pause_s)
        for key in self._lifetimes:
            await self.load(key, value, tags, second_caller="other client")

    @operation(Role.CHANGES, mistake=range(len(INVALID_CALLS)))
    async def call_invalid(self, mistake: int) -> None:
        method, options = INVALID_CALLS[mistake]
        if method == "configure":
            await reply_of(self._cache.configure(self.db, **options))
            await self._cache.settings()
        elif method == "load":
            call = self.client.cache.load(self.prefix + "a", lambda: b"", db=self.db, **options)
            await self.check("load", call, self.prefix + "a", b"", **options)
        else:
            positional = (self.prefix + "a", b"") if method == "put" else ()
            await getattr(self._cache, method)(*positional, **{"db": self.db, **options})

    @operation(
        Role.CHANGES,
        policy=Maybe(POLICIES),
        max_memory=Maybe([0, 1 << 20]),
        write=Maybe(WRITES),
        store=Maybe(["seq-own/", "seq-own/a"]),
        ttl=Maybe([0, 1.5]),
        jitter=Maybe([0, 0.5]),
    )
    async def configure(self, **changes: Any) -> None:
        if self._owns_settings:
            await reply_of(self._cache.configure(CONFIGURED_DATABASE, **changes))
        await self._cache.settings()

    @operation(Role.READS, 0.2)
    async def report(self) -> None:
        await self._cache.stats()
        await self._cache.commands()
