"""The guarantees of Redis databases that need a staged moment or a node's clock, each with its probe.

A probe connects to each node's own Redis port. On the shared port, one node often accepts a whole burst of connections.
"""

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Scenario, expect
from tenfold.chaos.selftest.scenarios.steps import ADD_FAILOVERS, ADD_PAUSES
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.cache.volatile_expiry import expire_cached_keys
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.chaos.selftest.workloads.generic.redis_pool import redis_pool
from tenfold.client.cache.connection import Connection, RedisCommand, RedisReply
from tenfold.client.cache.settings import durable_key_prefix
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.security.addresses import split_address

DURABLE_DATABASE = 0
CONNECTIONS = 24
"""Gives each node of a usual cluster several writers."""
PAIR_CONNECTIONS = 6
"""Two write pairs of keys, and the others watch a key."""
FAILOVER_S_MIN = 0.5
"""A staged failover leaves its shard without a working leader for at least this long."""

cache_guarantee = partial(Guarantee, service="cache", advice=ADD_FAILOVERS)

DURABLE = cache_guarantee(
    "durable",
    "A durable database loses nothing in a failover, not even a consumer group's pending entries.",
    "Writes go on while the leader is cut off. `cache-fault-transparent` covers the values of every type.",
    bug="cache-replies-before-commit",
)
LINEARIZABLE = cache_guarantee(
    "linearizable",
    "A read of a durable database sees every write that was acknowledged before it began.",
    "A read reaches a deposed leader that was paused and cut off, after its successor has changed the key.",
    advice=ADD_PAUSES,
    bug="cache-reads-without-lease",
    faults="pause",
)
APPLIED_ONCE = cache_guarantee(
    "applied-once",
    "A command that a node repeats at the new leader takes effect once.",
    "Commands are in flight when the leader stops hearing its followers, just before it is killed.",
    bug="cache-forgets-receipts",
)
ATOMIC = cache_guarantee(
    "atomic",
    "MULTI and scripts are atomic in a durable database, and a failover after WATCH does not hide a change.",
    "Both write pairs of keys while the leader fails, and a watched key changes.",
    bug="cache-runs-half-a-transaction",
)
VOLATILE_EXPIRES = cache_guarantee(
    "volatile-expires",
    "A key of the cache database expires when its TTL ends, by the clock of its node.",
    "Keys get a TTL from five commands at a new leader, and are read together with its clock until they are gone.",
    bug="cache-outlives-ttl",
)
EXPIRES = cache_guarantee("expires", "A key of a durable database, such as a lock, expires, and not early.", "")
INVALIDATED = cache_guarantee("invalidated", "A write to the store invalidates a bound database's copy.", "")
LOAD_CURRENT = cache_guarantee("load-current", "`load` stores no value whose key was deleted meanwhile.", "")
"""The specification covers these three. Stored histories name them."""
NOT_CHECKED = (
    "The elements of a blocking pop return if its reply cannot be written.",
    "A write-back database loses only writes that a dead or deposed leader had not replicated.",
    "Keyspace notifications and invalidations arrive across a failover. Only the workload `connected` checks that.",
)

PUSH_PAIR = b"redis.call('RPUSH', KEYS[1], ARGV[1]); redis.call('RPUSH', KEYS[2], ARGV[1])"


def _command(text: str) -> RedisCommand:
    return tuple(text.encode().split())


async def run_redis(trial: Trial, text: str, database: int = DURABLE_DATABASE) -> RedisReply:
    """Send a command, and again on another connection if that one fails."""
    (reply,) = await redis_pool(trial.client).execute(database, _command(text))
    return reply


async def require_durable_database(trial: Trial) -> None:
    if (await trial.client.cache.settings())[DURABLE_DATABASE].write != "durable":
        raise NoOccasion(f"database {DURABLE_DATABASE} is not durable")


@asynccontextmanager
async def _connections(trial: Trial, count: int = 1, *, avoiding: str = "") -> AsyncIterator[dict[Connection, str]]:
    """Open at least `count` connections to the durable database, and yield them with their nodes.

    Each node except `avoiding` gets the same number. The connections never repeat a command.
    """
    await require_durable_database(trial)
    addresses = await trial.own_addresses("redis")
    addresses.pop(avoiding, None)
    if not addresses:
        raise NoOccasion("no other node serves Redis")
    connections: dict[Connection, str] = {}

    async def connect(node: str) -> None:
        connections[await redis_pool(trial.client).connect(DURABLE_DATABASE, split_address(addresses[node]))] = node

    try:
        await run_together(map(connect, [*addresses] * math.ceil(count / len(addresses))))
        yield connections
    finally:
        for connection in connections:
            connection.writer.close()


async def _read_list(trial: Trial, key: str) -> list[str]:
    return [element.decode() for element in await run_redis(trial, f"LRANGE {key} 0 -1")]


async def _push(connection: Connection, key: str, element: str) -> None:
    await connection.execute(_command(f"RPUSH {key} {element}"))


async def write_to_doomed_leader(trial: Trial) -> None:
    key = trial.new_name()
    async with _connections(trial, CONNECTIONS) as connections:
        writers = [partial(_push, connection, key) for connection in connections]
        acknowledged = await steps.write_through_failover(trial, writers, steps.POLL_S)
    steps.require_all(acknowledged, set(await _read_list(trial, key)))


async def write_during_slow_syncs(trial: Trial) -> None:
    await require_durable_database(trial)
    await steps.check_waits_for_syncs(trial, {"SET of": lambda key: run_redis(trial, f"SET {key} {key}")})


async def read_from_deposed_leader(trial: Trial) -> None:
    """Every node is asked, because the others may still pass a read on to the old leader."""
    key = trial.new_name()

    async def read(connection: Connection) -> None:
        with suppress(TenfoldError, ConnectionError):  # An error is a refusal, and so is a node that hangs up.
            (value,) = await connection.execute(_command(f"GET {key}"))
            expect(value, b"new", f"while a deposed leader was cut off, the reply to GET {key}")

    async with _connections(trial) as connections:
        await run_redis(trial, f"SET {key} old")
        await trial.fail_over()
        running = [connection for connection, node in connections.items() if node != trial.victim]
        if not running or trial.victim not in connections.values():
            raise NoOccasion("the probe was not connected to both the deposed leader and another node")
        await running[0].execute(_command(f"SET {key} new"))
        trial.resume_deposed_leader()
        await run_together([*map(read, connections), _leave_after_resumption(trial)])
    await trial.require_unaware_leader()


async def _leave_after_resumption(trial: Trial) -> None:
    """End the old leader's isolation once it has had time to answer. A correct node waits until it is reconnected."""
    while not trial.is_deposed_leader_running:
        await asyncio.sleep(steps.POLL_S)
    await asyncio.sleep(steps.SHORT_TIMER_S)
    trial.leave()


def was_repeated(ran_within_s: float, fault_s: float, reply_s: float) -> bool:
    """Return whether a command ran before the fault and then waited for a failover. Times count from its sending."""
    return ran_within_s < fault_s < reply_s and reply_s - ran_within_s > FAILOVER_S_MIN


async def repeat_commands(trial: Trial) -> None:
    """The occasion is a command that the old leader ran and the new one answered.

    The ID of a stream entry shows when its command ran, by the leader's clock. A command is sent after the previous
    one of its connection has run, so the difference of their IDs limits how long after its sending it ran.

    One commit is in flight at a time. Writers that never pause fall into step and miss every second commit, so each
    pauses for a random part of its last wait.
    """
    key = trial.new_name()
    last_run_s: dict[Connection, float] = {}
    has_repeated = False

    async def append(connection: Connection, element: str) -> None:
        nonlocal has_repeated
        sent_at = trial.now_s()
        (entry_id,) = await connection.execute(_command(f"XADD {key} * element {element}"))
        waited_s = trial.now_s() - sent_at
        run_s = int(entry_id.partition(b"-")[0]) / 1000
        if connection in last_run_s:
            has_repeated |= was_repeated(run_s - last_run_s[connection], trial.fault_time - sent_at, waited_s)
        last_run_s[connection] = run_s
        await asyncio.sleep(trial.rng.uniform(0, min(waited_s, steps.POLL_S)))

    # Only a node that survives the fault can repeat a command.
    async with _connections(trial, CONNECTIONS, avoiding=trial.victim) as connections:
        writers = [partial(append, connection) for connection in connections]
        await steps.write_through_failover(trial, writers, pause_s=0)
    elements = [element for _, (_, element) in await run_redis(trial, f"XRANGE {key} - +")]
    expect(len(elements) - len(set(elements)), 0, f"the number of elements that were added twice to {key}")
    if not has_repeated:
        raise NoOccasion("no command that the old leader had replicated was repeated at the new one")


async def write_pairs(trial: Trial) -> None:
    first, second, watched = (trial.new_name() for _ in range(3))

    async def push_in_transaction(connection: Connection, element: str) -> None:
        await connection.execute(
            *map(_command, ["MULTI", f"RPUSH {first} {element}", f"RPUSH {second} {element}", "EXEC"])
        )

    async def push_in_script(connection: Connection, element: str) -> None:
        await connection.execute((b"EVAL", PUSH_PAIR, *_command(f"2 {first} {second} {element}")))

    async def commit_after_watch(connection: Connection) -> None:
        with suppress(TenfoldError, OSError):  # The connection may have ended with its node.
            *_, results = await connection.execute(*map(_command, ["MULTI", f"GET {watched}", "EXEC"]))
            expect(results, None, f"after the watched key {watched} had changed, the reply to EXEC")

    async with _connections(trial, PAIR_CONNECTIONS) as (transacting, scripting, *watching):
        for connection in watching:
            await connection.execute(_command(f"WATCH {watched}"))
        await run_redis(trial, f"SET {watched} changed")
        writers = [partial(push_in_transaction, transacting), partial(push_in_script, scripting)]
        await steps.write_through_failover(trial, writers)
        await run_together(map(commit_after_watch, watching))
    # One script reads both lengths, because a write of unknown outcome may still arrive.
    difference = b"return redis.call('LLEN', KEYS[1]) - redis.call('LLEN', KEYS[2])"
    (half_written,) = await redis_pool(trial.client).execute(
        DURABLE_DATABASE, (b"EVAL", difference, *_command(f"2 {first} {second}"))
    )
    expect(abs(half_written), 0, f"the number of half-written pairs in {first} and {second}")


IN_DURABLE_SHARD = OnFailover(routing_key=durable_key_prefix(DURABLE_DATABASE))
PROBES = (
    Scenario(
        DURABLE,
        write_to_doomed_leader,
        "the writes to a failing leader were kept",
        IN_DURABLE_SHARD._replace(needs_crash=True),
    ),
    Scenario(
        LINEARIZABLE,
        read_from_deposed_leader,
        "a deposed leader returned no old value",
        IN_DURABLE_SHARD._replace(asks_deposed=True),
    ),
    Scenario(
        APPLIED_ONCE,
        repeat_commands,
        "no command in flight ran twice",
        IN_DURABLE_SHARD._replace(needs_crash=True, needs_unconfirmed_writes=True),
    ),
    Scenario(ATOMIC, write_pairs, "no pair of keys was half written", IN_DURABLE_SHARD),
    Scenario(VOLATILE_EXPIRES, expire_cached_keys, "cached keys expired on time"),
    Scenario(
        DURABLE, write_during_slow_syncs, steps.WAITED_FOR_SYNCS, IN_DURABLE_SHARD._replace(moment=Moment.SLOW_SYNCS)
    ),
    Scenario(
        DURABLE,
        write_to_doomed_leader,
        steps.KEPT_WITHOUT_LEADER,
        IN_DURABLE_SHARD._replace(moment=Moment.PENDING_SYNCS),
    ),
)
