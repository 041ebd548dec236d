"""Whole watchers beside real nodes, in virtual time."""

import os
import re

import pytest

from tenfold.chaos.watch import journal, lane, ownership, stores
from tenfold.chaos.watch.ownership import ProcessId
from tenfold.chaos.watch.watcher import FENCED
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.faults.rule import Rule
from tenfold.node.metrics.service import TelemetryService
from tests.chaos.watch.watch_world import WatchWorld

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


@pytest.fixture(autouse=True)
def small_lanes(monkeypatch):
    """Items are removed after a few seconds. These nodes store no files, so all blobs are small."""
    monkeypatch.setattr(lane, "KEPT_ITEMS", 4)
    monkeypatch.setattr(lane, "REMOVED_AT_ONCE", 2)
    monkeypatch.setattr(lane, "STORED_ITEMS_MAX", 10)
    monkeypatch.setattr(stores, "LARGE_BLOB_BYTES", 0)


def results(check):
    return {row.name: row.result for row in check.guarantees}


def total(figures, column):
    return sum(getattr(row, column) for row in figures.services)


async def store_users_data(user):
    await user.kv.put("tenfold-watch/notes", "mine")
    await user.kv.put("tenfold-watch/records/{0123abcd}", "not a record")
    await user.kv.put("tenfold-watch/0123abcd/1", "mine")
    await user.queue.send("tenfold-watch-jobs", "mine")
    await user.stream.create("tenfold-watch-clicks")
    await user.blob.create("tenfold-watch-photos")
    await user.cache.put("session", "mine")
    await user.cache.put("price", "mine", db=14)


async def test_faults_are_told_with_their_outages_and_the_run_is_ok(tmp_path):
    async with WatchWorld(tmp_path) as world, world.watching(kills_holders=True) as running:
        await running.until_acknowledged(3)
        leader = (await world.wait_for_leader(1)).config.node
        await world.crash(leader)
        assert re.fullmatch(rf"{leader} is down\. It led \d shards?\.", await running.until_notice("is down"))
        assert "None failed." in await running.until_notice("None failed")
        await world.start(leader)
        await running.until_notice(f"{leader} has restarted.")

        await running.until(lambda figures: figures.lock.last_expiry, "a lease has run out")
        expiry = r"The lock came free ([\d.]+) s after worker-\d was killed with ([\d.]+) s left of its 3 s lease"
        waited_s, left_s = map(float, re.match(expiry, running.look().lock.last_expiry).groups())
        assert 1.5 < left_s <= waited_s < 4

        world.partition("n2")
        await world.crash("n3")
        reason = "no majority: n1 is cut off, n2 is cut off and n3 is down"
        figures = await running.until(
            lambda now: [stalled.reason for stalled in now.stalled if stalled.stalled_s > 6] == [reason] * 2, reason
        )
        assert all(stalled.errors for stalled in figures.stalled)
        assert all(row.unreadable and row.waiting for row in figures.services if row.service in ("keys", "blobs"))
        assert not total(figures, "lost")

        await world.crash("n1", "n2")
        world.partition()
        await running.until_notice("n2 is down")
        for name in world.names:
            await world.start(name)
        outage = await running.until_notice("and have resumed")
        await world.join("n4")
        await running.until_acknowledged(3)
        check = await running.finish()

    assert (check.result.verdict, check.result.acknowledged_lost) == ("ok", 0), (check.violations, check.undecided)
    assert set(results(check).values()) == {"held"} and check.result.faults == 4
    assert f"stopped for {check.result.max_unavailable_ms / 1000:.1f} s in shards 1, 2" in outage
    assert {outage.cause for outage in check.outages} == {"election", "no-majority"}, check.outages
    assert check.outages[0].nodes == [leader] and check.outages[-1].nodes == ["n1", "n2", "n3"]
    figures = running.look()
    for column in ("acknowledged", "failed", "unknown"):
        assert getattr(check.result, column) == total(figures, column)


async def test_a_reset_is_shown_as_a_loss_in_every_service_and_the_clients_go_on(tmp_path):
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as running:
        await running.until_acknowledged(4)
        await world.reset()
        await running.until(lambda figures: all(row.lost for row in figures.services), "every service has a loss")
        await running.until_notice("Lost ")
        await running.until_acknowledged(4)
        lost = total(running.look(), "lost")
        check = await running.finish()
        await running.watcher.remove_data()
        assert await world.list_data() == []
    assert (check.result.verdict, check.result.acknowledged_lost) == ("violation", lost)
    assert len(check.violations) == lost and running.look().forgotten
    violated = {name for name, result in results(check).items() if result == "violated"}
    assert violated == {"lock-exclusive", *(f"{name}-durable" for name in ("kv", "queue", "stream", "blob", "cache"))}


async def test_one_deleted_key_is_a_violation_although_the_history_has_been_cut(tmp_path, monkeypatch):
    monkeypatch.setattr(journal, "WINDOW_S", 2)
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as running:
        await running.until_acknowledged(2)
        keys = [entry.key async for entry in world.user.kv.scan(prefix=running.watcher.names.keys)]
        newest = max(keys, key=lambda key: int(key.rpartition(b"/")[2]))
        await world.user.kv.delete(newest)
        assert await running.until_notice("Lost ") == "Lost 1 acknowledged write: keys 1."
        await running.until_acknowledged(24)
        assert len(await world.list_data()) < 50
        assert all(queue.ready + queue.in_flight <= 7 for queue in await world.user.queue.list())
        for topic in await world.user.stream.list():
            (partition,) = await world.user.stream.describe(topic.topic)
            assert partition.end - partition.start <= 7
        check = await running.finish()
    assert check.result.acknowledged == total(running.look(), "acknowledged") and check.result.acknowledged_lost == 1
    assert len(check.violations) == 1 and newest.decode() in check.violations[0]
    assert "were checked and dropped" in check.explanation
    assert len(running.path.read_bytes().splitlines()) < check.result.operations


async def test_unreadable_writes_are_not_lost_and_the_verdict_is_unknown(tmp_path):
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as running:
        await running.until_acknowledged(2)
        await world.crash("n1")
        stopped_at = world.loop.time()
        check = await running.finish()
        with pytest.raises(TenfoldError):
            await running.watcher.remove_data()
        assert world.loop.time() - stopped_at < 20
    assert (check.result.verdict, check.result.acknowledged_lost) == ("unknown", 0)
    assert check.result.acknowledged_unverified == total(running.look(), "unreadable") > 0
    assert check.undecided[0].startswith(f"{check.result.acknowledged_unverified} writes could not be read back")


async def test_a_killed_watchers_data_is_removed_and_a_live_ones_and_the_users_stay(tmp_path):
    alive = ProcessId.of(os.getpid())
    ended = ProcessId(alive.namespace, alive.pid, "0")  # Its pid has been reused.
    async with WatchWorld(tmp_path, nodes=1) as world:
        await store_users_data(world.user)
        before = await world.list_data(), await world.user.cache.settings()
        async with world.watching(alive) as first, world.watching() as remote:
            async with world.watching(ended) as killed:
                await killed.until_acknowledged(2)
            async with world.watching(alive) as last:
                assert await last.until_notice("Removed") == "Removed the data that 1 earlier watcher had left."
                assert not [name for name in await world.list_data() if killed.watcher.names.id in name]
                for running in (first, remote, last):
                    assert (await running.finish()).result.verdict == "ok"
                    await running.watcher.remove_data()
        assert (await world.list_data(), await world.user.cache.settings()) == before


async def test_a_watcher_that_only_seemed_gone_reports_no_loss(tmp_path, monkeypatch):
    monkeypatch.setattr(ownership, "LEASE_S", 6.0)
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as absent:
        await absent.until_acknowledged(2)
        world.network.block("watcher-1", "n1")
        while await world.user.kv.get(absent.watcher.names.lease):
            await world.advance_time(0.5)
        async with world.watching() as second:
            await second.until_notice("Removed the data")
        world.network.unblock("watcher-1", "n1")
        await absent.watcher.stopping.wait()
        check = await absent.finish()
        await absent.watcher.remove_data()
        assert not [name for name in await world.list_data() if absent.watcher.names.id in name]
    assert (check.result.verdict, check.undecided[0]) == ("unknown", FENCED)


async def test_a_database_with_the_users_settings_is_left_out(tmp_path):
    async with WatchWorld(tmp_path, nodes=1) as world:
        await world.user.cache.configure(14, max_memory=1 << 20)
        async with world.watching() as running:
            await running.until_notice("Database 14 of the cache has a limit")
            await running.until_acknowledged(2)
            assert await world.user.cache.run("KEYS", "*", db=14) == []
            await world.user.cache.configure(0, write="none")
            await running.until_notice("Database 0 of the cache is not durable")
            check = await running.finish()
    assert not check.violations and not running.look().stalled


async def test_a_leader_that_the_client_reaches_only_through_a_relay_is_not_called_leaderless(tmp_path):
    async with WatchWorld(tmp_path) as world, world.watching() as running:
        await running.until_acknowledged(1)
        leader = (await world.wait_for_leader(1)).config.node
        world.network.block("watcher-1", leader)
        await running.until(lambda _: running.watcher.observer.explain(1) == "no answer yet", "the relay is in use")
        await running.until_acknowledged(2)
        await world.crash(*(name for name in world.names if name != leader))
        await running.until(lambda now: any("is down" in stalled.reason for stalled in now.stalled), "a reason")


async def test_a_node_that_returns_through_a_relay_is_announced_and_its_fault_counts_once(tmp_path):
    async with WatchWorld(tmp_path) as world, world.watching() as running:
        await running.until_acknowledged(1)
        leader = (await world.wait_for_leader(1)).config.node
        await world.crash(leader)
        await running.until_notice(f"{leader} is down")
        world.network.block("watcher-1", leader)
        await world.start(leader)
        running.client._context.router.relays.suspect(leader)
        await running.until_notice(f"{leader} responds again")
        world.network.unblock("watcher-1", leader)
        await running.until_notice(f"{leader} has restarted")
        assert (await running.finish()).result.faults == 1


async def test_a_watcher_starts_during_a_partition_and_records_its_rule(tmp_path):
    async with WatchWorld(tmp_path) as world:
        world.rules = [Rule(Kind.PARTITION, ("n2",), id="cut"), Rule(Kind.ERROR, protocol="sqs", id="other")]
        world.partition("n2")
        async with world.watching() as running:
            await running.until_notice("The fault partition n2 is in force.")
            await running.until_acknowledged(1)
            assert running.watcher.observer.explain(1) == "n2 is cut off"
            world.rules = []
            world.partition()
            await running.until_notice("The fault partition n2 has ended.")
            check = await running.finish()
    (fault,) = check.faults
    assert (check.result.verdict, fault.label, len(fault.cut_links)) == ("ok", "partition n2", 4)
    assert results(check)["kv-durable"] == "not-exercised"  # No write is from before the fault.


async def test_the_removal_of_a_running_node_is_no_fault(tmp_path):
    async with WatchWorld(tmp_path) as world, world.watching() as running:
        await world.join("n4")
        await running.until(lambda _: "n4" in running.watcher.observer._members, "n4 has answered")
        await world.change(remove_member="n4")
        await running.until(lambda _: "n4" not in running.watcher.observer._nodes, "n4 is no longer sampled")
        check = await running.finish()
    assert not check.faults and not [notice for notice in running.notices if "is down" in notice]


async def test_a_fault_of_stale_reads_hides_no_loss(tmp_path):
    """It affects only reads that ask for stale data, which the watcher's do not."""
    async with WatchWorld(tmp_path, nodes=1) as world:
        world.rules = [Rule(Kind.STALE_READS, protocol="native", amount_s=1, id="stale")]
        async with world.watching() as running:
            await running.until_acknowledged(2)
            keys = [entry.key async for entry in world.user.kv.scan(prefix=running.watcher.names.keys)]
            await world.user.kv.delete(max(keys, key=lambda key: int(key.rpartition(b"/")[2])))
            check = await running.finish()
    assert (check.result.verdict, check.result.acknowledged_lost) == ("violation", 1)


@pytest.fixture
def refusal(monkeypatch):
    """While this list has an error code, the nodes refuse the observer's polls with it."""
    codes, read = [], TelemetryService.read

    async def refuse_or_read(self, request, context):
        if codes:
            raise TenfoldError(codes[0], "not for you")
        return await read(self, request, context)

    monkeypatch.setattr(TelemetryService, "read", refuse_or_read)
    return codes


async def test_without_the_right_to_read_events_only_real_faults_are_recorded(tmp_path, refusal):
    refusal.append(Code.PERMISSION_DENIED)
    async with WatchWorld(tmp_path) as world, world.watching() as running:
        await running.until_notice("Only a credential with admin:all may read the nodes' events")
        await running.until_acknowledged(2)
        world.rules = [Rule(Kind.PARTITION, ("n2",), id="cut")]
        await running.until_notice("The fault partition n2 is in force.")
        world.rules = []
        await world.crash("n1")
        await running.until_notice("n1 is down")
        await world.start("n1")
        await running.until_notice("n1 has restarted")
        check = await running.finish()
    assert (check.result.verdict, check.result.faults) == ("ok", 2)


async def test_nodes_that_refuse_every_poll_have_no_fault_and_keep_their_leaders(tmp_path, refusal):
    async with WatchWorld(tmp_path) as world, world.watching() as running:
        await running.until_acknowledged(2)
        refusal.append(Code.UNAUTHENTICATED)
        await running.until_notice("cannot be read: not for you")
        assert running.watcher.observer.explain(1) == "no answer yet"
        await running.until_acknowledged(2)
        refusal.clear()
        await running.until_acknowledged(2)
        check = await running.finish()
    assert (check.result.verdict, check.result.faults) == ("ok", 0)
    assert all(period.node for period in running.watcher.observer.timeline.leaderships[1][1:])


async def test_a_refused_service_is_left_out_and_is_no_outage(tmp_path, monkeypatch):
    async def refuse(*_):
        raise TenfoldError(Code.PERMISSION_DENIED, "no right")

    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as running:
        await running.until_acknowledged(2)
        monkeypatch.setattr(stores.QueueStore, "write", refuse)
        await running.until_notice("The clients leave out the queues: no right.")
        await world.advance_time(5)
        figures = running.look()
        assert not figures.stalled and not figures.last_outage and running.rows()["queues"].failed <= 2
        check = await running.finish()
        await running.watcher.remove_data()
        assert await world.list_data() == []
    assert (check.result.verdict, check.undecided) == ("unknown", ["queue: its clients were refused: no right"])
    assert check.result.max_unavailable_ms < 1000


async def test_a_kill_hits_only_the_worker_that_holds_the_lock_when_it_is_asked_for(tmp_path):
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching() as running:
        holders = running.watcher.holders
        assert holders.kill_holder() == "", "nobody has the lock yet"
        first = (await running.until(lambda figures: figures.lock.holder, "a holder")).lock.holder
        assert holders.kill_holder(asked_s_ago=60) == "", "this worker came later"
        assert [holders.kill_holder(), holders.kill_holder()] == [first, ""]
        await running.until_notice("The lock came free")
        await world.advance_time(10)
        running.look()
        assert not [notice for notice in running.notices if "was killed" in notice]


async def test_a_scheduled_kill_that_finds_no_holder_says_so_and_is_not_made_up_for(tmp_path):
    async with WatchWorld(tmp_path, nodes=1) as world, world.watching(kills_holders=True) as running:
        await running.until_notice("The lock came free")
        await world.crash("n1")
        await running.until_notice("No worker holds the lock, so none was killed.")
        await world.start("n1")
        await running.until(lambda figures: figures.lock.holder, "a holder")
        await running.until_acknowledged(4)
        assert not [notice for notice in running.notices if "was killed" in notice]
