"""The production cache and Tenfold's own cache client, in the simulator."""

import asyncio

import pytest

from tenfold.chaos.selftest.checkers.situations import count_situations
from tenfold.chaos.selftest.services.cache.races.databases import CACHE_PUTS, CACHE_READS, DATABASES, mode_of
from tenfold.chaos.selftest.sim.commands.settings import Settings
from tenfold.chaos.selftest.sim.run import Options, Run
from tests.chaos.selftest.sim.seeds import find_bug


def test_a_short_run_evicts_writes_back_and_exercises_every_guarantee():
    options = {"workload": "cache", "kinds": ("kill",), "rate_per_s": 500, "assesses_guarantees": True}
    run = Run(Options(1, 5.0, nodes=3, shards=1, **options))
    result = run.execute()
    assert result.verdict == "ok", result.reasons
    held = {row.name for row in result.guarantees if row.result == "held"}
    assert held >= {"cache-current", "cache-coherent", "cache-writes-back"}
    succeeded = {(mode_of(op.key), op.f) for op in run.workload.history().operations if op.type == "ok"}
    assert succeeded >= {(database.write, f) for database in DATABASES for f in (*CACHE_READS, *CACHE_PUTS)}
    situations = count_situations(run.workload.history())
    assert situations["cache_evictions"] and situations["cache_write_backs"]


async def use_time_randomness_and_scripts(cache, db):
    await cache.put("short", "lived", ttl=1, db=db)
    assert await cache.run("BLPOP", "empty", "1.5", db=db) is None
    assert await cache.get("short", db=db) is None
    assert await cache.load("loaded", lambda: "value", db=db) == b"value"
    await cache.run("EVAL", "for i = 1, 99 do redis.call('HSET', KEYS[1], i, i) end", "1", "hash", db=db)
    members = [f"{number:03}" for number in range(99)]
    await cache.run("SADD", "set", *members, db=db)
    assert await cache.run("SMEMBERS", "set", db=db) == [*map(str.encode, members)], "whatever the hashes are"
    commands = ("SPOP set 3", "HRANDFIELD hash 5", "TIME", "XADD stream * field 1", "RANDOMKEY", "CLIENT ID")
    return [await cache.run(*command.split(), db=db) for command in commands]


@pytest.mark.long
def test_time_randomness_and_scripts_follow_the_seed():
    def simulate():
        run = Run(Options(1, 0.1, nodes=3, shards=2, workload="cache", kinds=()))
        replies = []

        async def use_each_kind_of_database():
            cache = run.cluster.clients[0].cache
            replies.extend(await asyncio.gather(*(use_time_randomness_and_scripts(cache, db) for db in (0, 1, 15))))

        run.workload.read_back = lambda: run.loop.start(
            run.cluster.client_processes[0], use_each_kind_of_database(), "user"
        )
        result = run.execute()
        assert result.verdict == "ok", result.reasons
        return replies, result.trace_hash

    assert simulate() == simulate()


@pytest.mark.long
def test_seeds_find_a_missed_invalidation():
    find_bug("cache-invalidation-race", 4.0, range(1, 33), because="although")


@pytest.mark.extended
def test_seeds_find_a_transaction_that_write_back_undoes():
    find_bug("cache-overlooks-transactions", 10.0, range(1, 33), because="back/")


@pytest.mark.extended
def test_seeds_find_values_that_return():
    find_bug("cache-values-return", 120.0, range(2, 18), faults="usual,succession", because="none/")


def test_only_the_caches_seeds_open_with_a_succession_of_leaders():
    def options(workload, faults=""):
        return Settings(120.0, faults, workload, 0, 0, 8).to_options(1)

    cache, kv = options("cache"), options("kv")
    first, *others = cache.faults()
    assert (first.kind, first.at_s, first.for_s) == ("succession", 0, 40)
    assert others == [fault for fault in kv.faults() if fault.at_s >= 40]
    assert cache.for_sequences().faults() == kv.for_sequences().faults()
    for unchanged in (kv, options("cache,kv"), options("cache", faults="usual")):
        assert "succession" not in {fault.kind for fault in unchanged.faults()}
