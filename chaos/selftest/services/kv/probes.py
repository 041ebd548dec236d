"""The guarantees of keys, with the probes that need a staged failover, which `specification.py` cannot express.

`watcher.py` checks watches all the time as well. In a run of few workloads, `side_checks.py` does so for atomicity.
"""

import asyncio
from contextlib import suppress
from functools import partial

from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.selftest.checkers import register
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.scenarios import steps
from tenfold.chaos.selftest.scenarios.journey import run_beside
from tenfold.chaos.selftest.scenarios.recorded_calls import MARKER
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Scenario, Violated, expect
from tenfold.chaos.selftest.scenarios.steps import ADD_FAILOVERS, ADD_PAUSES, CLOCK_RATIO, TIMING_SLACK_S
from tenfold.chaos.selftest.scenarios.trial import CALL_DEADLINE_S, Trial
from tenfold.chaos.selftest.services.kv.background import BACKGROUND_PROBES
from tenfold.chaos.selftest.services.kv.open_transactions import OpenTransactions
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.kv import Consistency
from tenfold.client.kv.results import Compare, Condition, Put
from tenfold.client.kv.watch import Watch, WatchEvent
from tenfold.cluster.errors import Compacted

kv_guarantee = partial(Guarantee, service="kv", advice=ADD_FAILOVERS)

DURABLE = register.DURABLE._replace(
    occasion=f"{register.DURABLE.occasion} A leader is also cut off before it is killed, while writes go on.",
    bug="commits-alone",
    service="kv",
)
LINEARIZABLE = register.LINEARIZABLE._replace(
    occasion="A read reaches a deposed leader that was paused and cut off, after its successor has changed the key.",
    advice=ADD_PAUSES,
    bug="reads-without-asking",
    faults="pause",
    service="kv",
)
LEASE_READS = kv_guarantee(
    "lease-reads",
    "A read at the level `lease` sees every write that was acknowledged before it began.",
    "Such a read reaches a deposed leader that had a lease when it was paused.",
    advice=ADD_PAUSES,
    bug="lease-for-ever",
    faults="pause",
)
STALE_AGE = kv_guarantee(
    "stale-age",
    "The `stale_ms` of a stale read is an upper bound for its age.",
    "A replica that is cut off answers a stale read of a key that has changed since.",
    advice=ADD_PAUSES,
    bug="stale-reads-have-no-age",
    faults="pause",
)
APPLIED_ONCE = kv_guarantee("applied-once", "A write counts once although the client retries it.", "")
EXPIRES = kv_guarantee("expires", "A key with a TTL expires, possibly late but never early.", "")
"""The specification covers these two. Stored histories and the simulator's side checks name them."""
ATOMIC = kv_guarantee(
    "atomic",
    "A transaction, and a batch within one shard, takes effect as a whole or not at all.",
    "Pairs of keys are written together while their leader fails. Transactions across shards are left unfinished "
    "meanwhile, both before and after their decision.",
    bug="half-a-transaction",
)
WATCHED = kv_guarantee(
    "watched",
    "A watch reports every put, delete and expiry once and in order, also when it resumes from a token.",
    "A key changes during a failover, while one watch is open and another is stopped. In the end, two watches "
    "fall behind the change feed, and must get `Compacted` instead of a gap.",
    bug="watch-skips",
)


async def write_to_doomed_leader(trial: Trial) -> None:
    kv = trial.client.kv
    deleted = trial.new_name()
    await kv.put(deleted, "deleted")
    await kv.delete(deleted)
    keys = await steps.write_through_failover(trial, [lambda key: kv.put(key, key)])
    values = await kv.get_many(keys)
    steps.require_all(keys, {value.value.decode() for value in values if value is not None})
    expect(await kv.get(deleted), None, f"after a failover, the deleted key {deleted}")


async def write_during_slow_syncs(trial: Trial) -> None:
    await steps.check_waits_for_syncs(trial, {"put of": lambda key: trial.client.kv.put(key, key)})


async def read_during_transfer(trial: Trial) -> None:
    """A transfer elects a successor at once, so the old leader must give up a lease that has not run out."""
    kv = trial.client.kv
    key = trial.new_name()
    has_lease = asyncio.Event()

    async def read() -> bytes | None:
        entry = await kv.get(key, consistency="lease")
        return None if entry is None else entry.value

    async def keep_lease() -> None:
        """The old leader holds the last of these reads, which would hold up the requests of the same client."""
        async with trial.stage.new_client(CALL_DEADLINE_S) as reader:
            while True:
                await reader.kv.get(key, consistency="lease")
                has_lease.set()
                await asyncio.sleep(steps.POLL_S)

    async def ask_both_leaders() -> None:
        await has_lease.wait()
        await trial.fail_over()
        await trial.ask_successor(lambda: kv.put(key, "new"))
        if (value := await trial.ask_deposed_leader(read)) != b"new":
            read_text = f"after {trial.victim} had transferred its leadership, a lease read of {key} there"
            raise Violated(f"{read_text} returned {value!r}, although its successor had acknowledged b'new'")
        await trial.require_unaware_leader()

    await kv.put(key, "old")
    await run_beside(ask_both_leaders(), keep_lease())


async def read_from_deposed_leader(consistency: Consistency, trial: Trial) -> None:
    kv = trial.client.kv
    key = trial.new_name()

    async def read() -> bytes | None:
        entry = await kv.get(key, consistency=consistency)
        return None if entry is None else entry.value

    await steps.check_deposed_read(trial, partial(kv.put, key), read)


async def read_from_outdated_replica(trial: Trial) -> None:
    """Only a replica that is cut off is asked, because `stale_ms` excludes the time of a message on its way."""
    kv = trial.client.kv
    key = trial.new_name()
    await kv.put(key, "old")
    await trial.fail_over()
    await kv.put(key, "new")
    overwritten_at = trial.now_s()
    await asyncio.sleep(steps.SHORT_TIMER_S / 2)
    outdated_s = trial.now_s() - overwritten_at
    entry = await trial.ask_deposed_leader(lambda: kv.get(key, consistency="stale"))
    if entry is None or entry.value != b"old" or not trial.is_deposed_leader_cut_off:
        raise NoOccasion("the replica did not answer while it was cut off")
    if entry.stale_ms / 1000 < CLOCK_RATIO * outdated_s - TIMING_SLACK_S:
        claim = f"a stale read of {key} claimed to be at most {entry.stale_ms} ms old"
        raise Violated(f"{claim}, but its value had been overwritten {outdated_s * 1000:.0f} ms before")


async def write_pairs(trial: Trial) -> None:
    if trial.stage.shards == 1:
        return await _write_pairs_in_one_shard(trial)
    across_shards = OpenTransactions(trial)
    await across_shards.open_batch()
    await run_together([_write_pairs_in_one_shard(trial), across_shards.keep_opening()])
    await across_shards.check()


async def _write_pairs_in_one_shard(trial: Trial) -> None:
    kv = trial.client.kv
    prefix = "{" + trial.new_name() + "}"

    def pair(name: str) -> list[Put]:
        return [Put(f"{prefix}a/{name}", name), Put(f"{prefix}b/{name}", name)]

    async def write_in_transaction(name: str) -> None:
        is_absent = Compare(f"{prefix}a/{name}", Condition.VERSION_EQUAL, 0)
        await kv.transaction([is_absent], pair(name))

    await steps.write_through_failover(trial, [write_in_transaction, lambda name: kv.batch(pair(name))])
    first_halves = {item.value async for item in kv.scan(prefix=f"{prefix}a/")}
    second_halves = {item.value async for item in kv.scan(prefix=f"{prefix}b/")}
    expect(len(first_halves ^ second_halves), 0, f"the number of half-written pairs under {prefix}")


async def watch_through_failover(trial: Trial) -> None:
    try:
        await _compare_watches(trial)
    except Compacted:  # It is the right answer once the workloads have filled a short change feed.
        raise NoOccasion("the change feed had discarded the changes before they were read") from None


async def _compare_watches(trial: Trial) -> None:
    kv = trial.client.kv
    key = trial.new_name()

    async def has_expired() -> bool:
        return await kv.get(key) is None

    async def read_changes(watch: Watch) -> list[str]:
        """Return the changes so far. Markers follow them, so that a gap shows without waiting for a timeout."""
        marker = f"{trial.new_name()} {MARKER}".encode()
        events: list[WatchEvent] = []

        async def collect() -> None:
            async for event in watch:
                events.append(event)

        async def has_caught_up() -> bool:
            if collector.done():
                collector.result()
            await kv.put(key, marker)
            return any(event.value == marker for event in events)

        collector = asyncio.create_task(collect())
        try:
            await steps.eventually(has_caught_up, f"the watch of {key} reported no further change")
        finally:
            collector.cancel()
            with suppress(asyncio.CancelledError):
                await collector
        return [f"{event.change} {event.value.decode()}".strip() for event in events if len(event.value) <= 1]

    async with kv.watch(key) as open_watch:
        await kv.put(key, "1")
        token = (await anext(aiter(open_watch))).token
        await kv.put(key, "2")
        await trial.fail_over()
        await kv.delete(key)
        await kv.put(key, "3", ttl=steps.POLL_S)
        try:
            await steps.eventually(has_expired, "the watched key did not expire")
        except Violated as problem:  # That breaks another guarantee.
            raise NoOccasion(str(problem)) from None
        expected = ["put 2", "delete", "put 3", "expire"]
        expect(await read_changes(open_watch), expected, f"across a failover, the list of changes of {key}")
    async with kv.watch(key, token=token) as resumed_watch:
        expect(await read_changes(resumed_watch), expected, f"resumed from a token, the list of changes of {key}")


PROBES = (
    Scenario(
        DURABLE,
        write_to_doomed_leader,
        "the writes to a failing leader were kept",
        OnFailover(needs_crash=True, may_ask_deposed=True),
    ),
    Scenario(
        LINEARIZABLE,
        partial(read_from_deposed_leader, "linearizable"),
        "a deposed leader refused a read",
        OnFailover(asks_deposed=True),
    ),
    Scenario(
        LEASE_READS,
        partial(read_from_deposed_leader, "lease"),
        "a deposed leader refused a lease read",
        OnFailover(asks_deposed=True),
    ),
    Scenario(
        STALE_AGE,
        read_from_outdated_replica,
        "a replica that was cut off reported its age",
        OnFailover(asks_deposed=True),
    ),
    Scenario(ATOMIC, write_pairs, "no pair of keys was half written"),
    Scenario(WATCHED, watch_through_failover, "an open and a resumed watch saw each change once"),
    Scenario(DURABLE, write_during_slow_syncs, steps.WAITED_FOR_SYNCS, steps.DURING_SLOW_SYNCS),
    Scenario(DURABLE, write_to_doomed_leader, steps.KEPT_WITHOUT_LEADER, steps.BEFORE_POWER_CUT),
    Scenario(
        LEASE_READS,
        read_during_transfer,
        "a leader gave up its lease in a transfer",
        OnFailover(moment=Moment.TRANSFER),
    ),
    *BACKGROUND_PROBES,
)
