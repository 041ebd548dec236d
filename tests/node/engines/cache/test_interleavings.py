"""A bound database and its store behave like one set of keys, whatever their clients and the administrator do at once.

A run consists of rounds of concurrent calls. The model keeps the values that each key may have: those that some order
of a round's calls explains, with all their results. The next round starts without waiting for a flush, so it meets the
writes that write-back has only acknowledged. No node fails, so no acknowledged write may be lost either.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count, permutations
from random import Random
from typing import NamedTuple

import pytest

from tenfold.client.cache import PERSISTED_MODES
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.cache.memory.values import MAGIC
from tenfold.node.engines.cache.persistence import encoder, write_buffer
from tenfold.node.replication.hook import ReplicaHook
from tests.client.cache.cache_world import IN_MEMORY, CacheWorld

pytestmark = pytest.mark.virtual_time

DB = 2
KEYS = ("a", "b")
KEY_WEIGHTS = (4, 1)
PHASES = 20
SETTLE_S = 0.3
"""Virtual time in which all flushes end."""
ELEMENTS = 40
ROWS_PER_PROPOSAL = 1
"""A list then takes 40 commits, as one of 40,000 elements does, and so lasts for several rounds."""
WRITE_BACK_DELAY_S = 0.003
"""About as long as a round."""
PAUSES_S = (0, 0, 0.001, 0.003, 0.003, 0.01)
REJECTED = "rejected"
UNKNOWN = "unknown"


class List(NamedTuple):
    length: int


class Call(NamedTuple):
    """`model` maps a key's value, which is None, a number or a `List`, to its next value and the call's result."""

    name: str
    keys: tuple[str, ...]
    send: Callable[[], Awaitable[object]]
    model: Callable[[object], tuple[object, object]]


def increment(value):
    return (value, REJECTED) if isinstance(value, List) else ((value or 0) + 1,) * 2


def delete(value):
    return None, value is not None


def read_string(value):
    return value, REJECTED if isinstance(value, List) else value and b"%d" % value


def push(value, elements):
    if isinstance(value, int):
        return value, REJECTED
    length = (value.length if value else 0) + elements
    return List(length), length


async def without_result(call):
    await call


def possible_calls(client, key, number, dumped_list):
    """Return the calls on `key`. Those that store a value store `number`."""
    kv = client.kv
    name = f"users/{key}"
    text = str(number)

    def run(*words):
        return client.cache.run(*words, db=DB)

    async def put_both():
        async with client.transaction() as transaction:
            for other in KEYS:
                await transaction.put(f"users/{other}", text)

    def change_mode(mode):
        return without_result(client.cache.configure(DB, write=mode))

    def create(value):
        return (number, None) if value is None else (value, REJECTED)

    def replace(_):
        return number, None

    def replace_with_list():
        return without_result(run("RESTORE", key, "0", dumped_list, "REPLACE"))

    script = "return redis.call('INCR', KEYS[1])"
    return [
        Call(f"SET {number}", (key,), lambda: without_result(run("SET", key, text)), replace),
        Call("INCR", (key,), lambda: run("INCR", key), increment),
        Call("script", (key,), lambda: run("EVAL", script, "1", key), increment),
        Call("DEL", (key,), lambda: run("DEL", key), delete),
        Call("GET", (key,), lambda: run("GET", key), read_string),
        Call("RPUSH one", (key,), lambda: run("RPUSH", key, "x"), lambda value: push(value, 1)),
        Call("RPUSH many", (key,), lambda: run("RPUSH", key, *"x" * ELEMENTS), lambda value: push(value, ELEMENTS)),
        Call("new list", (key,), replace_with_list, lambda _: (List(ELEMENTS), None)),
        *[Call("FLUSHDB", KEYS, lambda: without_result(run("FLUSHDB")), lambda _: (None, None))] * 2,
        Call(f"put {number}", (key,), lambda: without_result(kv.put(name, text)), replace),
        Call(f"create {number}", (key,), lambda: without_result(kv.put(name, text, if_version=0)), create),
        Call("increment", (key,), lambda: kv.increment(name), increment),
        Call("delete", (key,), lambda: kv.delete(name), delete),
        Call(f"transaction {number}", KEYS, put_both, replace),
        *[Call(f"mode {mode}", (), partial(change_mode, mode), replace) for mode in PERSISTED_MODES * 2],
    ]


async def result_of(world, call, delay_s):
    await world.advance_time(delay_s)
    try:
        return await call.send()
    except TenfoldError as error:
        is_rejected = error.code in (Code.INVALID_ARGUMENT, Code.NOT_A_NUMBER, Code.VERSION_MISMATCH)
        return REJECTED if is_rejected else UNKNOWN


def values_after(values, calls_and_results):
    """Return the values that a key can have after concurrent calls. One with an unknown outcome may have no effect."""
    explained = set()
    for order in permutations(calls_and_results):
        current = set(values)
        for call, result in order:
            steps = list(map(call.model, current))
            if result == UNKNOWN:
                current.update(value for value, _ in steps)
            else:
                current = {value for value, expected in steps if expected == result}
        explained |= current
    return explained


class RefusingFlushes(ReplicaHook):
    """Refuses a share of the cache's proposals, as an overloaded shard does."""

    def __init__(self, random):
        self._random = random
        self.share = 0

    def prepare_for(self, proposal):
        is_flush = proposal.request.capability == "kv" and not proposal.request.session
        return "refused by the test" if is_flush and self._random.random() < self.share else ""


async def stored_value(client, key):
    """Read a key from the store. Only the cache can read the rows of a list."""
    entry = await client.kv.get(f"users/{key}")
    if entry is None or not entry.value.startswith(MAGIC):
        return entry and int(entry.value)
    await client.cache.invalidate(prefix=key, db=DB)
    return List(await client.cache.run("LLEN", key, db=DB))


class Run:
    """Three clients of one cluster, and the model of their keys."""

    def __init__(self, world, seed):
        self._world = world
        self._random = Random(seed)
        self._refusals = RefusingFlushes(self._random)
        self._refused_share = 0.02 if seed % 2 else 0
        self._numbers = count(1000, 1000)
        self._values = {key: {None} for key in KEYS}
        self._history = []

    async def start(self):
        await self._world.start_engines()
        self._clients = [await self._world.connect(name) for name in ("ann", "bob", "eve")]
        cache = self._clients[0].cache
        await cache.run("RPUSH", "list", *"x" * ELEMENTS, db=IN_MEMORY)
        self._dumped_list = await cache.run("DUMP", "list", db=IN_MEMORY)
        (await self._world.wait_for_leader()).shards.replicas[1].hooks.append(self._refusals)

    async def play_phase(self):
        """Choose a mode, play a few rounds, and compare the store with the model. Most begin with a large list."""
        random = self._random
        mode = random.choice(("back", "back", "back", "through", "around"))
        await self._clients[0].cache.configure(DB, write=mode, store="users/")
        settings = [server.engine.env.settings for server in self._world.servers.values()]
        await self._world.until(lambda: all(node[DB].write == mode for node in settings), "the mode is in force")
        self._history = [f"mode {mode}"]
        self._refusals.share = self._refused_share
        if random.random() < 0.75:
            await self._play_round([call for call in self._possible_calls(self._clients[0]) if call.name == "new list"])
        for _ in range(random.randint(1, 4)):
            clients = self._clients[: random.choice((1, 1, 2, 3))]
            await self._play_round([random.choice(self._possible_calls(client)) for client in clients])
        self._refusals.share = 0
        await self._world.advance_time(SETTLE_S)
        for key in KEYS:
            stored = await stored_value(self._clients[0], key)
            assert stored in self._values[key], self._describe(f"{key} is {stored} in the store")
            self._values[key] = {stored}

    def _possible_calls(self, client):
        (key,) = self._random.choices(KEYS, KEY_WEIGHTS)
        return possible_calls(client, key, next(self._numbers), self._dumped_list)

    async def _play_round(self, calls):
        results = await asyncio.gather(
            *(result_of(self._world, call, self._random.uniform(0, 0.002)) for call in calls)
        )
        outcomes = list(zip(calls, results, strict=True))
        self._history.append(f"{self._values}: {[(call.name, *call.keys, result) for call, result in outcomes]}")
        assert self._refused_share or UNKNOWN not in results, self._describe("a call has failed without a fault")
        for key in KEYS:
            on_key = [(call, result) for call, result in outcomes if key in call.keys]
            self._values[key] = values_after(self._values[key], on_key)
            assert self._values[key], self._describe(f"no order explains the results on {key}")
        await self._world.advance_time(self._random.choice(PAUSES_S))

    def _describe(self, problem):
        return "\n".join((problem, *self._history))


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.long if seed < 2 else pytest.mark.extended) for seed in range(16)],
)
async def test_some_order_of_the_calls_explains_every_result(seed, monkeypatch):
    for module in (encoder, write_buffer):
        monkeypatch.setattr(module, "PROPOSAL_OPS_MAX", ROWS_PER_PROPOSAL)
    monkeypatch.setattr(write_buffer, "WRITE_BACK_DELAY_S", WRITE_BACK_DELAY_S)
    async with CacheWorld(nodes=3, seed=seed) as world:
        run = Run(world, seed)
        await run.start()
        for _ in range(PHASES):
            await run.play_phase()
