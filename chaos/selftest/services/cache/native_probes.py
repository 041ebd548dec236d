"""The guarantees that only `client.cache` gives, each with its probe. A Redis client plays the other program."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Scenario, expect
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.cache.probes import (
    BOUND_DATABASE,
    DURABLE_DATABASE,
    IN_DURABLE_SHARD,
    cache_guarantee,
    require_durable_database,
    run_redis,
)
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.cache import CACHE_DATABASE
from tenfold.cluster.errors import TenfoldError

RETRY_SAFE = cache_guarantee(
    "retry-safe",
    "A write that `client.cache` repeats at a durable database's new leader does not undo another client's write.",
    "The reply to a native write is lost, and a Redis client overwrites the key before the leader fails.",
    bug="cache-forgets-receipts",
)
LOAD_CURRENT = cache_guarantee(
    "load-current",
    "`load` does not store its value if the key was deleted while the loader ran.",
    "A Redis client deletes the key during a load, in three kinds of database, with and without a failover.",
    bug="cache-keeps-load-leases",
)


async def retry_overwritten_put(trial: Trial) -> None:
    cache = trial.client.cache
    key = trial.new_name()
    replaced = None

    async def overwrite() -> None:
        nonlocal replaced
        with suppress(TenfoldError, OSError):
            replaced = await run_redis(trial, f"GETSET {key} newer")

    await require_durable_database(trial)
    await cache.put(key, "first")  # The client learns the route, so the next reply is that of a write.
    await trial.lose_reply_in_failover(cache.put(key, "retried"), meanwhile=overwrite)
    if replaced != b"retried":
        raise NoOccasion("the key was not overwritten between the write and its retry")
    expect(await cache.get(key), b"newer", f"after the retry of an overwritten write, the value of {key}")


async def delete_during_loads(trial: Trial) -> None:
    databases = (DURABLE_DATABASE, BOUND_DATABASE, CACHE_DATABASE)
    all_deleted = asyncio.Barrier(len(databases))

    async def fail_over() -> None:
        await all_deleted.wait()
        await trial.fail_over()

    await run_together(_delete_during_load(trial, db, fail_over) for db in databases)
    # A failover ends every lease by itself, so only these loads show that a delete does.
    await run_together(_delete_during_load(trial, db) for db in databases)


async def _delete_during_load(trial: Trial, db: int, then: Callable[[], Awaitable[None]] | None = None) -> None:
    """Delete a missing key while its loader runs, and let the loader return once `then` has ended."""
    key = "{" + trial.new_name() + "}"
    is_loading = asyncio.Event()
    may_return = asyncio.Event()

    async def loader() -> str:
        if is_loading.is_set():
            raise NoOccasion("the load began again, and may rightly store its value")
        is_loading.set()
        await may_return.wait()
        return "outdated"

    async def load() -> None:
        await trial.client.cache.load(key, loader, db=db)

    async def delete() -> None:
        await is_loading.wait()
        await run_redis(trial, f"DEL {key}", db)
        if then is not None:
            await then()
        may_return.set()

    await run_together([load(), delete()])
    expect(await trial.client.cache.get(key, db=db), None, f"after a delete during its load, {key} in database {db}")


native_probe = partial(Scenario, trigger=IN_DURABLE_SHARD, workloads=("cache", "redis"))
NATIVE_PROBES = (
    native_probe(RETRY_SAFE, retry_overwritten_put, "a native retry undid no write"),
    native_probe(LOAD_CURRENT, delete_during_loads, "no load stored its value over a delete"),
)
