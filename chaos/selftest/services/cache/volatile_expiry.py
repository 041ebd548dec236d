"""The probe of TTLs in the cache database, whose keys are only in their leader's memory.

A TTL counts the time of the leader's steady clock, which clock faults of most nodes move. The probe therefore reads
that clock, from the ID of a new stream entry in the same shard. The cache may also lose keys, so an early end counts
only beside a *sentinel*, a key without a TTL, that is still there. A jump between two readings or an eviction could
still imitate a wrong expiry, so a violation must repeat with new keys.
"""

import asyncio
from typing import NamedTuple

from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, Violated
from tenfold.chaos.selftest.scenarios.steps import POLL_S
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.workloads.generic.redis_pool import redis_pool
from tenfold.client.cache.connection import RedisReply

CACHE_DATABASE = 15
TTL_MS = 1000
SLACK_MS = 50
POLLS_MAX = 30
"""More than the TTL takes, unless the clock has jumped back."""
ATTEMPTS_MAX = 4
WAYS_TO_EXPIRE = (
    "SET {key} 1 PX {ttl}",
    "SET {key} 1; PSETEX {key} {ttl} 2",
    "SET {key} 1; GETEX {key} PX {ttl}",
    "INCR {key}; PEXPIRE {key} {ttl}",
    "HSET {key} field 1; PEXPIRE {key} {ttl}",
)


class TimedReplies(NamedTuple):
    """Replies, and the lower and the higher of the leader's clock readings around their commands."""

    replies: list[RedisReply]
    earliest_ms: int
    latest_ms: int


async def expire_cached_keys(trial: Trial) -> None:
    if (await trial.client.cache.settings())[CACHE_DATABASE].write != "none":
        raise NoOccasion(f"database {CACHE_DATABASE} is not a cache")
    await trial.fail_over()
    has_failed_before = False
    for _ in range(ATTEMPTS_MAX):
        try:
            if await _see_keys_expire(trial):
                return
        except Violated:
            if has_failed_before:
                raise
            has_failed_before = True
    raise NoOccasion("the cache lost its keys, or its clock went back, before their TTL had ended")


async def _see_keys_expire(trial: Trial) -> bool:
    """Return whether new keys were seen until their TTL had ended. Raises Violated."""
    sentinel = "{" + trial.new_name() + "}"
    keys = [f"{sentinel}{number}" for number in range(len(WAYS_TO_EXPIRE))]
    writes = [way.format(key=key, ttl=TTL_MS) for way, key in zip(WAYS_TO_EXPIRE, keys, strict=True)]
    start = await _run_timed(trial, sentinel, f"SET {sentinel} 1", *writes)
    latest_ms = start.latest_ms
    for _ in range(POLLS_MAX):
        poll = await _run_timed(trial, sentinel, *(f"EXISTS {key}" for key in (*keys, sentinel)))
        *presences, has_sentinel = poll.replies
        if not has_sentinel:
            break
        latest_ms = max(latest_ms, poll.latest_ms)
        for write, is_present in zip(writes, presences, strict=True):
            if is_present and (age_ms := poll.earliest_ms - start.latest_ms) > TTL_MS + SLACK_MS:
                raise Violated(f"the key of `{write}` was still cached after {age_ms} ms on its node's clock")
            if not is_present and (age_ms := latest_ms - start.earliest_ms) < TTL_MS - SLACK_MS:
                raise Violated(f"the key of `{write}` had expired after {age_ms} ms on its node's clock")
        if not any(presences):
            return True
        await asyncio.sleep(POLL_S)
    return False


async def _run_timed(trial: Trial, hash_tag: str, *commands: str) -> TimedReplies:
    """Run commands in one transaction, so that one leader executes them all, between two readings of its clock."""
    read_clock = f"XADD {hash_tag}clock * field 1; DEL {hash_tag}clock"  # The IDs of a kept stream never go back.
    lines = ";".join(["MULTI", read_clock, *commands, read_clock, "EXEC"]).encode().split(b";")
    *_, results = await redis_pool(trial.client).execute(CACHE_DATABASE, *(tuple(line.split()) for line in lines))
    if error := next((result for result in results if isinstance(result, Exception)), None):
        raise NoOccasion(f"the cache refused a command: {error}")
    first_id, _, *replies, last_id, _ = results
    return TimedReplies(replies, *sorted(int(entry_id.partition(b"-")[0]) for entry_id in (first_id, last_id)))
