"""A lock whose holder has expired is free, also while many other leases wait for their removal."""

from random import Random

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.dump_source import DumpSource
from tenfold.node.engines.lock import queries
from tenfold.node.engines.lock.dump import dump
from tenfold.node.replication.state_machine.horizon import HORIZON_KEY
from tenfold.proto.gen.lock_pb2 import (
    EXCLUSIVE,
    SEMAPHORE,
    SHARED,
    LockEndLease,
    LockEvent,
    LockList,
    LockQuery,
    LockRelease,
)
from tests.node.engines.lock.commands import acquire, acquire_request, release
from tests.node.replication.state_machine.shard_world import ShardWorld

HOLDER, OTHER = 100, 101


def shard_with_backlog(*, has_waiter=False, expires_all=True, **holder_fields):
    """Return a shard in which the holder of the lock `z` has expired behind eight others."""
    shard = ShardWorld(DEFAULT)
    for lease in range(1, 9):
        acquire(shard, lease, f"old{lease}")
    acquire(shard, HOLDER, "z", **holder_fields)
    if has_waiter:
        acquire(shard, OTHER, "z", ttl_ms=9000, mode=SHARED)
    shard.time_ms += 1000
    shard.pulse(keys_max=1, expires_all=expires_all)
    assert HOLDER in shard.applier.machines["lock"].leases
    return shard


def test_an_acquire_gets_the_lock_at_once_and_the_entry_has_one_event_for_it():
    shard = shard_with_backlog()
    shard.restart()
    assert acquire(shard, OTHER, "z", wait_ms=0).granted
    events = [(event.kind, event.holder.owner) for event in shard.lock_events()]
    assert events == [(LockEvent.LOST, ""), (LockEvent.CHANGED, f"w{OTHER}")]


def test_the_next_pulse_serves_a_waiter():
    shard = shard_with_backlog(has_waiter=True)
    shard.pulse(keys_max=1, expires_all=True)
    assert (LockEvent.GRANTED, OTHER) in [(event.kind, event.lease) for event in shard.lock_events()]


def test_a_waiter_and_a_newcomer_that_one_entry_serves_get_different_tokens():
    shard = shard_with_backlog(has_waiter=True)
    token = acquire(shard, 7777, "z", mode=SHARED).token
    assert [event.token for event in shard.lock_events() if event.kind == LockEvent.GRANTED] == [token - 1]


def test_queries_show_no_holder(monkeypatch):
    monkeypatch.setattr(queries, "_SKIPPED_LOCKS_MAX", 5)
    shard = shard_with_backlog()
    assert shard.applier.query("lock", LockQuery(get="z")).locks[0].holders_count == 0
    first = shard.applier.query("lock", LockQuery(list=LockList()))
    second = shard.applier.query("lock", LockQuery(list=LockList(start=first.next)))
    assert [(len(page.locks), page.more) for page in (first, second)] == [(0, True), (0, False)]
    assert not release(shard, HOLDER, "z").released


def test_a_lock_with_waiters_shows_its_expired_holder_until_the_grant_is_committed():
    """Otherwise it would look free although a newcomer cannot have it."""
    (lock,) = shard_with_backlog(has_waiter=True).applier.query("lock", LockQuery(get="z")).locks
    assert (lock.holders_count, lock.waiters_count) == (1, 1)


async def test_a_dump_has_only_the_holders_that_have_not_expired():
    shard = shard_with_backlog()
    acquire(shard, 500, "live", metadata=b"holder")
    acquire(shard, 501, "live", metadata=b"waiter")
    source = DumpSource(host=None, replicas=[shard])
    assert [(record.key, record.value) async for record in dump(source)] == [("live", "holder")]


def test_a_lease_that_expires_at_the_horizon_cannot_be_ended_cleanly():
    shard = shard_with_backlog(delay_ms=500)
    assert not shard.locked(end_lease=LockEndLease(lease=HOLDER)).released
    assert acquire(shard, OTHER, "z", wait_ms=0).delay_remaining_ms == 500


def small_pulse_after(shard, elapsed_ms):
    """Return the events of attempts that the pulse has caused, as kind and lease."""
    shard.time_ms += elapsed_ms
    shard.pulse(keys_max=1, expires_all=True)
    return [(event.kind, event.lease) for event in shard.lock_events() if event.lease >= 500]


def test_waits_that_begin_during_a_backlog_end_on_time():
    """One waiter times out. The next is served when the holder's lease and then its lock-delay have ended."""
    shard = shard_with_backlog()
    assert small_pulse_after(shard, 0) == []
    acquire(shard, 500, "new", ttl_ms=200, delay_ms=100)
    acquire(shard, 501, "new", wait_ms=100)
    acquire(shard, 502, "new")
    events = [small_pulse_after(shard, 100) for _ in range(3)]
    assert events == [[(LockEvent.TIMED_OUT, 501)], [(LockEvent.LOST, 500)], [(LockEvent.GRANTED, 502)]]
    assert HORIZON_KEY in shard.views["lock"].pairs


def test_a_lock_delay_that_a_command_starts_during_a_backlog_ends_on_time():
    shard = shard_with_backlog()
    acquire(shard, 500, "new", delay_ms=100)
    acquire(shard, 501, "new")
    assert small_pulse_after(shard, 0) == []
    shard.locked(end_lease=LockEndLease(lease=500, unclean=True))
    assert small_pulse_after(shard, 100) == [(LockEvent.GRANTED, 501)]


def test_a_pulse_serves_only_as_many_contended_locks_as_its_size_allows():
    shard = shard_with_backlog()
    for lease, name in ((500, "first"), (510, "second")):
        acquire(shard, lease, name)
        acquire(shard, lease + 1, name, wait_ms=100)
    events = [small_pulse_after(shard, elapsed_ms) for elapsed_ms in (100, 0)]
    assert events == [[(LockEvent.TIMED_OUT, 501)], [(LockEvent.TIMED_OUT, 511)]]


def test_the_lock_delay_still_applies():
    shard = shard_with_backlog(delay_ms=500)
    assert acquire(shard, OTHER, "z", wait_ms=0).delay_remaining_ms == 500
    shard.time_ms += 500
    shard.pulse(keys_max=1, expires_all=True)
    assert acquire(shard, OTHER, "z", wait_ms=0).granted


@pytest.mark.parametrize("removed_by", ["acquire", "pulse", "end_lease"])
@pytest.mark.parametrize(("elapsed_ms", "left_ms"), [(200, 300), (20_000, 0)])
def test_the_lock_delay_counts_from_the_expiry_whenever_the_holder_is_removed(removed_by, elapsed_ms, left_ms):
    shard = shard_with_backlog(delay_ms=500)
    shard.time_ms += elapsed_ms
    shard.pulse(keys_max=0 if removed_by == "pulse" else 1, expires_all=True)
    if removed_by == "end_lease":
        assert not shard.locked(end_lease=LockEndLease(lease=HOLDER)).released
    (lock,) = shard.applier.query("lock", LockQuery(get="z")).locks
    assert (lock.holders_count, lock.delay_remaining_ms) == (0, left_ms)
    result = acquire(shard, OTHER, "z", wait_ms=0)
    assert (result.granted, result.delay_remaining_ms) == (not left_ms, left_ms)


def test_the_pulse_of_an_earlier_release_starts_the_whole_lock_delay():
    shard = shard_with_backlog(expires_all=False, delay_ms=500)
    shard.time_ms += 20_000
    shard.pulse()
    assert acquire(shard, OTHER, "z", wait_ms=0).delay_remaining_ms == 500


@pytest.mark.parametrize("restarts", [False, True])
def test_a_watcher_learns_of_a_later_expiry_before_the_backlog_is_removed(restarts):
    shard = shard_with_backlog()
    acquire(shard, 500, "leader", ttl_ms=100)
    shard.pulse(keys_max=1, expires_all=True)
    if restarts:
        shard.restart()
    shard.time_ms += 100
    shard.pulse(keys_max=1, expires_all=True)
    events = [(event.kind, event.name) for event in shard.lock_events()]
    assert events == [(LockEvent.LOST, "leader"), (LockEvent.CHANGED, "leader")]
    assert shard.applier.pulse_due(shard.time_ms)


def test_a_refused_command_has_still_removed_the_expired_holder():
    shard = shard_with_backlog(has_waiter=True)
    assert shard.lock(acquire=acquire_request(7777, "z", mode=SEMAPHORE, capacity=2)).code == Code.LOCK_MODE_DIFFERS
    assert LockEvent.GRANTED in [event.kind for event in shard.lock_events()]


def test_the_pulse_of_an_earlier_release_expires_only_what_it_removes():
    assert not acquire(shard_with_backlog(expires_all=False), OTHER, "z", wait_ms=0).granted


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_replicas_agree_whenever_one_of_them_restarts(seed):
    """`ShardWorld` compares them, and checks the table's invariants, after each entry."""
    random = Random(seed)
    shard = ShardWorld(DEFAULT)
    steps_with_backlog = 0
    for _ in range(400):
        lease, name, attempt = random.randrange(1, 30), random.choice("abcdefgh"), random.randrange(1, 3)
        times = {field: random.choice([1, 50, 400]) for field in ("ttl_ms", "wait_ms")}
        step = random.random()
        if step < 0.6:
            mode, delay_ms = random.choice([EXCLUSIVE, SHARED]), random.choice([0, 0, 30])
            shard.lock(acquire=acquire_request(lease, name, attempt=attempt, mode=mode, delay_ms=delay_ms, **times))
        elif step < 0.7:
            shard.lock(release=LockRelease(name=name, lease=lease, attempt=attempt))
        elif step < 0.75:
            shard.follower.restart()
        else:
            shard.time_ms += random.choice([0, 40])
            shard.pulse(keys_max=1, expires_all=True)
        steps_with_backlog += HORIZON_KEY in shard.views["lock"].pairs
    assert steps_with_backlog > 100
    shard.time_ms += 1000
    while shard.applier.due_ms() is not None:
        shard.time_ms += 30
        shard.pulse(expires_all=True)
    assert not shard.views["lock"].pairs
