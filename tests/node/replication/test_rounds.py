"""What starts a round of the ready loop, what waits for its sync, and what it does when storage or a replica fails."""

import asyncio

import pytest
from structlog.testing import capture_logs

from tenfold.cluster.errors import Code
from tenfold.cluster.raft import thrift
from tenfold.cluster.raft.messages import HardState, Message
from tenfold.cluster.raft.state import APPEND, APPEND_REPLY, HEARTBEAT, HEARTBEAT_REPLY, PRE_VOTE
from tenfold.cluster.types import Role
from tenfold.node.replication.apply_scheduler import DEFERRED_ENTRIES_MAX
from tenfold.node.replication.hook import ReplicaHook
from tenfold.node.replication.ready_loop import ROUND_REQUESTS_S
from tenfold.node.storage.log import ShardRound
from tests.cluster.raft.solo import of
from tests.node.replication.loop_world import MISFIT, LoopWorld, code_of, new_read, note_entry

pytestmark = pytest.mark.virtual_time

WORLD = LoopWorld


async def test_a_follower_acknowledges_only_after_its_sync(world):
    world.disk.gate.clear()
    assert await world.append(note_entry(b"first"), commits=False) == []
    assert world.loop.has_deferred_work
    world.disk.gate.set()
    assert of(await world.settle(), APPEND_REPLY)
    assert not world.loop.has_deferred_work and len((await world.after_power_cut())[1].entries) == 1


async def test_a_leader_sends_and_answers_earlier_writes_during_its_sync(world):
    await world.lead()
    first = world.put(b"first")
    await world.settle()
    world.disk.gate.clear()
    world.put(b"second")
    assert of(await world.receive(APPEND_REPLY, index=first.index), APPEND, 2)
    assert code_of(first) == Code.OK


async def test_a_follower_applies_committed_entries_at_the_next_tick(world):
    await world.append(note_entry(b"first"))
    assert world.loop.has_deferred_work and world.notes.taken == []
    await world.tick()
    assert world.notes.taken == [b"first"]


async def test_due_ticks_come_before_the_messages_that_arrived_after_them(world):
    """Otherwise they would count against the promise that this heartbeat renews, and end it before the lease."""
    world.pass_ticks(world.limits.heartbeat_ticks)
    await world.receive(HEARTBEAT)
    await world.tick(world.limits.election_ticks_min - 1)
    (reply,) = await world.receive(PRE_VOTE, 3, term=2)
    assert reply.reject


async def test_the_ticks_that_a_round_delivers_start_no_further_round(world):
    await world.lead()
    rounds = world.loop.rounds
    world.pass_ticks(world.limits.heartbeat_ticks)
    world.replica.mark_dirty()
    assert of(await world.settle(), HEARTBEAT) and world.loop.rounds == rounds + 1


async def test_hooks_see_the_stages_of_a_write_in_order(world):
    stages = []

    class Recorder(ReplicaHook):
        def before_step(self):
            stages.append("step")

        def on_synced(self):
            stages.append("synced")

        def after_entry(self):
            stages.append("entry")

        def after_slice(self):
            stages.append("slice")

    await world.lead()
    world.replica.hooks.append(Recorder())
    world.put()
    await world.acknowledge()
    assert stages == ["step", "synced", "step", "entry", "slice"]


async def test_the_metrics_count_syncs_and_elections(world):
    await world.lead()
    assert world.loop.metrics.fsync.count == world.loop.synced_rounds > 0
    assert world.loop.metrics.elections[1] == 1


# -- work outside the rounds -------------------------------------------------------------------------------------------


async def test_an_idle_loop_runs_a_job_at_once(world):
    await world.settle()
    job = asyncio.ensure_future(world.loop.run_between_rounds(world.loop.write_log))
    await world.settle()
    assert job.done()


async def test_a_replica_is_durable_once_its_beginning_is_written(world):
    assert (await world.after_power_cut()).keys() == {1}


async def test_a_probe_times_a_sync_of_an_idle_disk_and_wakes_its_observer_before_and_after(world):
    await world.settle()
    world.disk.gate.clear()
    for cause, is_waiting in ((world.loop.probe_disk, True), (world.disk.gate.set, False)):
        activity = asyncio.ensure_future(world.loop.wait_for_activity(60))
        await world.settle()
        cause()
        await world.settle()
        assert activity.done() and (world.loop.disk_timer.waiting_since is not None) is is_waiting


async def test_an_observer_is_woken_when_a_round_begins_and_when_it_ends(world):
    await world.lead()
    world.disk.gate.clear()
    for cause in (world.put, world.disk.gate.set):
        activity = asyncio.ensure_future(world.loop.wait_for_activity(60))
        await world.settle()
        assert not activity.done()
        cause()
        await world.settle()
        assert activity.done()


async def test_a_repair_is_written_at_once_unless_its_replica_is_removed(world):
    removed = await world.add_replica(2)
    await world.settle()
    for shard in (1, 2):
        world.loop.add_recovery_write(ShardRound(shard, 1, [], HardState(5), None))
    world.loop.remove(removed)
    await world.settle()
    assert {number: shard.hard_state.term for number, shard in (await world.after_power_cut()).items()} == {1: 5, 2: 0}


async def test_a_removed_replica_neither_answers_nor_applies(world):
    await world.append(note_entry(b"first"))
    world.replica.receive(Message(HEARTBEAT, 2, 1, 1))
    world.loop.remove(world.replica)
    assert await world.tick() == [] and world.notes.taken == []


# -- several shards ----------------------------------------------------------------------------------------------------


async def test_requests_for_which_a_round_has_no_time_left_come_first_in_the_next(world):
    other = await world.add_replica(2)
    for replica in (world.replica, other):
        await world.lead(replica)
    world.notes.cost_s = ROUND_REQUESTS_S * 1.01
    for text in (b"first", b"second"):
        world.note(text)
    world.note(replica=other)
    await world.settle()
    other_notes = other.applier.machines["notes"]
    assert not other_notes.ran
    await world.until(lambda: other_notes.ran and len(world.notes.ran) == 2)
    ((_, other_ms),), (_, (_, second_ms)) = other_notes.ran, world.notes.ran
    assert other_ms <= second_ms


async def test_a_read_for_which_a_round_has_no_time_left_gets_another_round(world):
    other = await world.add_replica(2)
    for replica in (world.replica, other):
        await world.lead(replica)
    read = new_read()
    other.read(read)
    (heartbeat,) = of(await world.settle(), HEARTBEAT, 2)
    world.notes.cost_s = ROUND_REQUESTS_S * 1.01
    world.note()
    await world.receive(HEARTBEAT_REPLY, replica=other, context=heartbeat.context)
    assert code_of(read) is None
    await world.until(lambda: code_of(read) == Code.OK)


async def test_a_backlog_of_entries_delays_a_heartbeat_by_about_a_tick_on_a_busy_event_loop(world, monkeypatch):
    """Each entry takes one short slice, but the requests that arrive between two slices take ten times as long."""
    slice_s, tick_s = world.limits.apply_slice_ms / 1000, world.limits.tick_ms / 1000
    arrived_at, answered_at = [], []
    take = world.notes.take

    def serve_requests():
        world.now += 10 * slice_s
        if not arrived_at:
            arrived_at.append(world.now)
            world.replica.receive(Message(HEARTBEAT, 2, 1, world.replica.core.term))

    def take_slowly(delta, view):
        take(delta, view)
        world.now += 1.01 * slice_s
        asyncio.get_running_loop().call_soon(serve_requests)

    def note_answer(node, shard, messages):
        answered_at.extend(world.now for _ in of(messages, HEARTBEAT_REPLY))

    await world.append(*[note_entry(b"note")] * (DEFERRED_ENTRIES_MAX + 1), commits=False)
    monkeypatch.setattr(world.notes, "take", take_slowly)
    monkeypatch.setattr(world.peers, "send", note_answer)
    await world.append(note_entry(b"last"))
    assert answered_at[0] - arrived_at[0] < 3 * tick_s
    assert world.notes.taken[-1] == b"last"


@pytest.mark.parametrize(("ticks_between_slices", "is_congested"), [(0.5, False), (1.5, True)])
async def test_a_backlog_extends_the_timeouts_if_it_gets_less_than_a_slice_in_each_tick(
    world, monkeypatch, ticks_between_slices, is_congested
):
    take = world.notes.take

    def take_slowly(delta, view):
        take(delta, view)
        world.now += 1.01 * world.limits.apply_slice_ms / 1000
        asyncio.get_running_loop().call_soon(world.pass_ticks, ticks_between_slices)

    monkeypatch.setattr(world.notes, "take", take_slowly)
    await world.append(note_entry(b"first"), note_entry(b"second"))
    await world.tick()
    core = world.replica.core
    assert world.notes.taken == [b"first", b"second"]
    assert (core.congested_until > core.clock) == is_congested


@pytest.mark.parametrize("has_backlog", [False, True])
async def test_late_ticks_extend_the_timeouts_only_while_entries_wait(world, has_backlog):
    await world.append(note_entry(b"note"))
    if has_backlog:
        world.pass_ticks(1)
        world.loop.advance_ticks()  # The entries are now due, but no round runs.
    world.pass_ticks(2 * world.limits.election_ticks_min)
    world.loop.advance_ticks()
    core = world.replica.core
    assert (core.congested_until > core.clock) == has_backlog


async def test_the_shards_that_are_behind_with_expiry_share_one_budget(world):
    sizes = []
    for replica in (world.replica, await world.add_replica(2)):
        replica.applier.is_expiry_behind = True
        await world.tick()
        sizes.append(world.loop.expiry_budget.size_pulse(is_behind=True, written_keys=0))
    assert sizes[1] < sizes[0]


async def two_thrifty_leaders(world):
    replicas = [world.replica, await world.add_replica(2)]
    for replica in replicas:
        replica.core.set_follower_order((2, 3))
        await world.lead(replica)
        await world.acknowledge(3, replica=replica)
    await world.tick()
    assert [replica.core.front for replica in replicas] == [(2,), (2,)]
    return replicas


async def test_a_follower_that_one_shard_demotes_leaves_the_front_of_the_others(world):
    first, second = await two_thrifty_leaders(world)
    first.note_disconnect(2)
    await world.settle()
    await world.tick()
    assert second.core.front == (3,)


async def test_the_shards_of_one_round_race_their_followers_together(world):
    replicas = await two_thrifty_leaders(world)
    thrift.race_next(world.replica.core)
    for replica in replicas:
        world.note(replica=replica)
    assert len(of(await world.settle(), APPEND, 3)) == 2


async def test_a_large_frame_from_the_leader_delays_the_election(world):
    await world.receive(HEARTBEAT)
    world.peers.large_frames_due.add("n2")
    await world.tick(world.limits.election_ticks_max)
    assert world.replica.core.role is Role.FOLLOWER


# -- failures ----------------------------------------------------------------------------------------------------------


async def test_a_full_disk_refuses_queued_requests_and_the_write_resumes_once_there_is_space(world):
    await world.lead()
    with capture_logs() as lines:
        world.disk.medium.capacity = 0
        in_log = world.put()
        await world.settle()
        queued, read = world.put(), new_read()
        world.replica.read(read)
        await world.until(lambda: queued.outcome)
        assert world.loop.disk_full and code_of(queued) == code_of(read) == Code.DISK_FULL
        world.disk.medium.capacity = None
        await world.until(lambda: not world.loop.disk_full)
    await world.acknowledge()
    assert code_of(in_log) == Code.OK
    assert [line["event"] for line in lines] == ["disk full: waiting for free space", "the disk has free space again"]


async def test_writes_and_reads_resume_by_themselves_after_a_stall_of_the_state_engine(world):
    await world.lead()
    world.engine.medium.stalled = True
    await world.tick(2)
    write, read = world.put(), new_read()
    await world.acknowledge()
    world.replica.read(read)
    await world.acknowledge()
    assert code_of(write) is code_of(read) is None
    world.engine.medium.stalled = False
    await world.until(lambda: read.outcome)
    assert code_of(write) == code_of(read) == Code.OK and read.outcome.index == write.index


async def test_a_contradicted_replica_is_quarantined_durably_although_its_round_writes_nothing_else(world):
    await world.receive(HEARTBEAT)
    assert await world.receive(HEARTBEAT, commit=9) == []
    assert "has lost entry 9" in (await world.after_power_cut())[1].quarantine


async def test_a_replica_whose_state_does_not_fit_an_entry_is_quarantined_durably(world):
    await world.append(note_entry(MISFIT), note_entry(b"later"))
    await world.tick()
    assert "entry 1 does not apply" in (await world.after_power_cut())[1].quarantine and world.notes.taken == []


async def test_a_job_never_sees_a_replica_whose_state_does_not_fit(world):
    seen = []

    async def job():
        seen.extend(world.loop.replicas)

    await world.append(note_entry(MISFIT))
    await world.loop.run_between_rounds(job)
    assert seen == []


async def test_a_failed_sync_stops_the_node_before_the_acknowledgement_also_while_entries_are_applied(world):
    await world.append(note_entry(b"first"))
    world.pass_ticks(1)
    world.disk.medium.fail_sync_in = 1
    assert await world.append(note_entry(b"second")) == []
    assert "EIO" in str(world.failures.pop())


async def test_a_failure_during_a_tick_stops_the_node_whoever_delivers_the_tick(world):
    await world.lead()
    world.notes.due_ms = lambda: 1 // 0
    with pytest.raises(ZeroDivisionError):
        await world.tick()
    assert isinstance(world.failures.pop(), ZeroDivisionError)
