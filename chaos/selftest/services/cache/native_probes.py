"""The guarantee that only `client.cache` gives, with its probe. A Redis client plays the other program."""

from contextlib import suppress

from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Scenario, expect
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.services.cache.probes import (
    IN_DURABLE_SHARD,
    cache_guarantee,
    require_durable_database,
    run_redis,
)
from tenfold.cluster.errors import TenfoldError

RETRY_SAFE = cache_guarantee(
    "retry-safe",
    "A write that `client.cache` repeats at a durable database's new leader does not undo another client's write.",
    "The reply to a native write is lost, and a Redis client overwrites the key before the leader fails.",
    bug="cache-forgets-receipts",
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


NATIVE_PROBES = (
    Scenario(
        RETRY_SAFE,
        retry_overwritten_put,
        "a native retry undid no write",
        IN_DURABLE_SHARD,
        workloads=("cache", "redis"),
    ),
)
