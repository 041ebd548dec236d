"""A bound database and its store behave like one set of keys, whatever their clients and the administrator do at once.

A run consists of rounds of concurrent calls. The model keeps the values that each key may have: those that some order
of a round's calls explains, with all their results. The next round starts without waiting for a flush, so it meets the
writes that write-back has only acknowledged. No node fails, so no acknowledged write may be lost either.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count, permutations
from random import Random
from typing import NamedTuple

import pytest

from tenfold.client.cache import PERSISTED_MODES
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.engines.cache.memory.values import MAGIC
from tenfold.node.engines.cache.persistence import encoder, write_buffer
from tenfold.node.replication.hook import ReplicaHook
from tests.client.cache.cache_world import CacheWorld

pytestmark = pytest.mark.virtual_time

DB = 2
KEYS = ("a", "b")
ELEMENTS = 40
ROWS_PER_PROPOSAL = 2
"""A list then takes 20 commits, as one of 20,000 elements does."""
PAUSES_S = (0, 0, 0.001, 0.005, 0.045, 0.052, 0.06)
"""Write-back flushes after 0.05 s."""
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


def possible_calls(client, key, number, mode):
    """Return the calls on `key`. Those that store a value store `number`, and the change of mode is to `mode`."""
    kv = client.kv
    name = f"users/{key}"
    text = str(number)

    def run(*words):
        return client.cache.run(*words, db=DB)

    async def put_both():
        async with client.transaction() as transaction:
            for other in KEYS:
                await transaction.put(f"users/{other}", text)

    def create(value):
        return (number, None) if value is None else (value, REJECTED)

    def replace(_):
        return number, None

    script = "return redis.call('INCR', KEYS[1])"
    return [
        Call(f"SET {number}", (key,), lambda: without_result(run("SET", key, text)), replace),
        Call("INCR", (key,), lambda: run("INCR", key), increment),
        Call("script", (key,), lambda: run("EVAL", script, "1", key), increment),
        Call("DEL", (key,), lambda: run("DEL", key), delete),
        Call("GET", (key,), lambda: run("GET", key), read_string),
        Call("RPUSH one", (key,), lambda: run("RPUSH", key, "x"), lambda value: push(value, 1)),
        *[Call("RPUSH many", (key,), lambda: run("RPUSH", key, *"x" * ELEMENTS), lambda v: push(v, ELEMENTS))] * 4,
        *[Call("FLUSHDB", KEYS, lambda: without_result(run("FLUSHDB")), lambda _: (None, None))] * 2,
        Call(f"put {number}", (key,), lambda: without_result(kv.put(name, text)), replace),
        Call(f"create {number}", (key,), lambda: without_result(kv.put(name, text, if_version=0)), create),
        Call("increment", (key,), lambda: kv.increment(name), increment),
        Call("delete", (key,), lambda: kv.delete(name), delete),
        Call(f"transaction {number}", KEYS, put_both, replace),
        *[Call(f"mode {mode}", (), lambda: client.cache.configure(DB, write=mode), replace)] * 2,
    ]


async def result_of(call, delay_s):
    await asyncio.sleep(delay_s)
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

    def __init__(self, random, share):
        self._random = random
        self.share = share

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


async def run_rounds(seed, rounds):
    random = Random(seed)
    async with CacheWorld(nodes=3, seed=seed) as world:
        await world.start_engines()
        clients = [await world.connect(name) for name in ("ann", "bob", "eve")]
        await clients[0].cache.configure(DB, write="back", store="users/")
        engines = [server.engine for server in world.servers.values()]
        await world.until(lambda: all(engine.env.settings[DB].store for engine in engines), "the database is bound")
        refusals = RefusingFlushes(random, share=0.03 if seed % 2 else 0)
        (await world.wait_for_leader()).shards.replicas[1].hooks.append(refusals)
        values = {key: {None} for key in KEYS}
        history = []
        numbers = count(1000, 1000)
        for round_number in range(1, rounds + 1):
            mode = random.choice((*PERSISTED_MODES, "back", "back"))
            calls = [
                random.choice(possible_calls(client, random.choice(KEYS), next(numbers), mode))
                for client in clients[: random.choice((1, 1, 2, 3))]
            ]
            results = await asyncio.gather(*(result_of(call, random.uniform(0, 0.002)) for call in calls))
            outcomes = list(zip(calls, results, strict=True))
            history.append(f"{values}: {[(call.name, *call.keys, result) for call, result in outcomes]}")
            assert refusals.share or UNKNOWN not in results, "\n".join(history[-8:])
            for key in KEYS:
                values[key] = values_after(values[key], [outcome for outcome in outcomes if key in outcome[0].keys])
                assert values[key], f"no order explains the results on {key}:\n" + "\n".join(history[-8:])
            await asyncio.sleep(random.choice(PAUSES_S))
            if round_number % 10 == 0:
                share, refusals.share = refusals.share, 0
                await asyncio.sleep(0.5)  # Virtual time, in which all flushes end.
                for key in KEYS:
                    stored = await stored_value(clients[0], key)
                    assert stored in values[key], f"{key} is {stored} in the store:\n" + "\n".join(history[-8:])
                    values[key] = {stored}
                refusals.share = share


@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.long if seed < 4 else pytest.mark.extended) for seed in range(40)],
)
async def test_some_order_of_the_calls_explains_every_result(seed, monkeypatch):
    for module in (encoder, write_buffer):
        monkeypatch.setattr(module, "PROPOSAL_OPS_MAX", ROWS_PER_PROPOSAL)
    await run_rounds(seed, rounds=100)
