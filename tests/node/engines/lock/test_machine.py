"""Events, queries, storage cost and lease ownership. `test_model.py` covers who is granted which lock."""

from unittest.mock import patch

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.pieces import run_at_once
from tenfold.node.engines.lock.records import Claim, Lock, read_headers, read_leases
from tenfold.proto.gen.entry_pb2 import Request
from tenfold.proto.gen.lock_pb2 import (
    SEMAPHORE,
    SHARED,
    LockEdges,
    LockEndLease,
    LockEvent,
    LockForceRelease,
    LockList,
    LockQuery,
    LockRelease,
    LockRenew,
)
from tenfold.proto.gen.reset_pb2 import ShardWipe
from tests.node.engines.lock.commands import acquire, acquire_request, release
from tests.node.replication.state_machine.shard_world import ShardWorld, tiny

CHANGED = LockEvent.CHANGED


def test_only_the_principal_that_created_a_lease_can_use_it():
    shard = ShardWorld(DEFAULT)
    commands = [
        {"acquire": acquire_request(1, "b", attempt=2)},
        {"acquire": acquire_request(1)},
        {"renew": LockRenew(lease=1, ttl_ms=9000)},
        {"release": LockRelease(name="a", lease=1, attempt=1)},
        {"end_lease": LockEndLease(lease=1)},
    ]
    shard.principal = "anna"
    acquire(shard, 1)
    shard.restart()
    before = shard.views["lock"].pairs
    shard.principal = "otto"
    for command in commands:
        outcome = shard.lock(**command)
        assert outcome.code == Code.NOT_HOLDER and "principal" in outcome.message
    assert shard.views["lock"].pairs == before
    shard.principal = "anna"
    assert [shard.lock(**command).code for command in commands] == [Code.OK] * 5
    shard.principal = "otto"
    assert acquire(shard, 1).granted, "any principal can reuse the ID of an ended lease"


def test_an_entry_emits_one_event_per_attempt_and_one_per_lock():
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1)
    acquire(shard, 2, metadata=b"m")
    release(shard, 1)
    events, _ = shard.applier.feed.read(shard.index - 1, b"", b"", 10**6, "lock")
    assert [key for _, _, key, _ in events] == [b"a" + (2).to_bytes(8, "big") + (1).to_bytes(8, "big"), b"na"]
    public = shard.lock_events()[-1]
    assert (public.kind, public.token, public.index, public.lease) == (CHANGED, 3, 3, 0)
    assert (public.holder.owner, public.holder.metadata, public.holder.remaining_ms) == ("w2", b"m", 1000)
    release(shard, 2)
    assert not shard.lock_events()[-1].HasField("holder"), "it is free"


def test_lists_are_limited_in_locks_and_bytes():
    shard = ShardWorld(tiny(lock_list_max=2, locks_max=8, lock_leases_max=8, lease_attempts_max=6, scan_bytes_max=4096))
    for number in range(5):
        acquire(shard, 1, f"p{number}", attempt=number)
    acquire(shard, 2, "q")
    for start, names, next_name in (("", ["p0", "p1"], "p2"), ("p4", ["p4"], "")):
        page = shard.applier.query("lock", LockQuery(list=LockList(prefix="p", start=start)))
        assert ([lock.name for lock in page.locks], page.next, page.more) == (names, next_name, bool(next_name))
    for lease in (3, 4, 5):
        acquire(shard, lease, "r", mode=SHARED)
    acquire(shard, 6, "r")
    edges = shard.applier.query("lock", LockQuery(edges=LockEdges(owners=["w6"])))
    assert len(edges.edges[0].holders) == 2 and edges.more, "the reader must know that edges are missing"
    release(shard, 5, "r")
    assert not shard.applier.query("lock", LockQuery(edges=LockEdges(owners=["w6"]))).more
    small = ShardWorld(tiny(lock_list_max=4, locks_max=8, scan_bytes_max=64))
    acquire(small, 1)
    acquire(small, 2, "b")
    assert small.applier.query("lock", LockQuery(list=LockList())).next == "b"


def test_an_uncontended_hold_costs_few_writes_and_no_read():
    shard = ShardWorld(DEFAULT, checked=False)
    acquire(shard, 9, "other")
    view = shard.views["lock"]
    for operation, cost in ((acquire, (1, 0, 0, 0)), (release, (0, 1, 0, 0))):
        view.reset()
        operation(shard, 1, **({"end_lease": True} if operation is release else {}))
        assert (view.puts, view.deletes, view.gets, view.scans) == cost


@pytest.mark.parametrize("ends", ["lease", "wait", "delay"])
def test_shard_time_is_committed_regularly_while_a_deadline_is_pending(ends):
    shard, interval_ms = ShardWorld(DEFAULT), DEFAULT.lock_stamp_ms
    assert not shard.applier.pulse_due(shard.applier.time_ms + 3_000_000), "no lock is held"
    acquire(shard, 1, ttl_ms=3_600_000, delay_ms=10_000)
    stamped = shard.applier.time_ms
    assert [shard.applier.pulse_due(stamped + passed) for passed in (3000, 3600)] == [False, True], (
        "a thousandth of the TTL"
    )
    if ends == "lease":
        acquire(shard, 2, "b", ttl_ms=10_000)
    elif ends == "wait":
        acquire(shard, 2, ttl_ms=3_600_000, wait_ms=10_000)
    else:
        shard.locked(end_lease=LockEndLease(lease=1, unclean=True))
    assert [shard.applier.pulse_due(stamped + passed) for passed in (interval_ms - 1, interval_ms)] == [False, True]


def test_edges_name_the_holders_that_must_release():
    """Clients use the edges to find a cycle across shards, and then cancel a wait with the cycle as the reason."""
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1, mode=SHARED)
    acquire(shard, 2)
    acquire(shard, 3, mode=SHARED)
    for lease in (1, 2, 3, 1, 2):  # permits that either of two holders could release make no edge
        acquire(shard, lease, "s", attempt=shard.index, mode=SEMAPHORE, capacity=3)
    answer = shard.applier.query("lock", LockQuery(edges=LockEdges(owners=["w3", "w2", "w1"])))
    edges = [(edge.waiter, list(edge.holders), list(edge.tokens), edge.index) for edge in answer.edges]
    assert edges == [("w2", ["w1"], [1], 2), ("w3", ["w1"], [1], 3)], "w3 needs what w2, before it, needs"
    release(shard, 2, reason="a: w2 -> w1, b: w1 -> w2")
    assert shard.lock_events()[0].reason == "a: w2 -> w1, b: w1 -> w2"


def state_of(shard, name="a"):
    return shard.applier.query("lock", LockQuery(get=name)).locks[0]


@pytest.mark.parametrize(("elapsed_ms", "wait_ms", "total_ms"), [(99, 500, 599), (10, 20, 100), (100, 500, 100)])
def test_a_repeated_acquire_extends_a_wait_that_has_not_timed_out_and_a_restart_keeps_that(
    elapsed_ms, wait_ms, total_ms
):
    shard = ShardWorld(DEFAULT)
    began_ms = shard.time_ms
    acquire(shard, 1)
    acquire(shard, 2, wait_ms=100)
    shard.time_ms += elapsed_ms
    acquire(shard, 2, wait_ms=wait_ms)
    shard.restart()
    assert state_of(shard).waiters[0].until_ms == began_ms + total_ms


@pytest.mark.parametrize(
    ("fields", "kinds", "delay_ms"),
    [({}, [CHANGED], 0), ({"unclean": True}, [CHANGED], 300), ({"expired": True}, [LockEvent.LOST, CHANGED], 300)],
)
def test_how_a_lease_ends_decides_whether_its_holder_is_told_and_the_lock_delayed(fields, kinds, delay_ms):
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1, delay_ms=300)
    shard.locked(end_lease=LockEndLease(lease=1, **fields))
    assert [event.kind for event in shard.lock_events()] == kinds
    assert state_of(shard).delay_remaining_ms == delay_ms


def test_ending_a_lease_cancels_its_waits():
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1)
    acquire(shard, 2)
    shard.locked(end_lease=LockEndLease(lease=2))
    assert [(event.kind, event.lease) for event in shard.lock_events()] == [(LockEvent.CANCELLED, 2)]


def test_a_lease_with_a_second_lock_has_a_record_of_its_own():
    """Every release must store the same bytes, also if the second acquire does not extend the lease."""
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1)
    acquire(shard, 1, "b", attempt=2, ttl_ms=1)
    assert [lease.id for lease in read_leases(shard.views["lock"])] == [1]


@pytest.mark.parametrize("is_used_again", [False, True])
def test_a_free_lock_is_stored_only_until_the_log_has_reached_its_last_token(is_used_again):
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1)
    for lease in range(2, 7):
        acquire(shard, lease, mode=SHARED)
    release(shard, 1)
    last_token = state_of(shard).holders[-1].token
    shard.locked(force_release=LockForceRelease(name="a"))
    if is_used_again:
        assert acquire(shard, 7).token == last_token + 1
        return
    while shard.index < last_token:
        assert list(read_headers(shard.views["lock"]))
        shard.pulse()
    assert not list(read_headers(shard.views["lock"]))


def test_only_a_forced_release_without_a_token_ends_a_lock_delay():
    shard = ShardWorld(DEFAULT)
    token = acquire(shard, 1, delay_ms=300).token
    shard.locked(end_lease=LockEndLease(lease=1, unclean=True))
    assert not shard.locked(force_release=LockForceRelease(name="a", token=token)).released
    assert shard.locked(force_release=LockForceRelease(name="a")).released
    assert acquire(shard, 2, wait_ms=0).granted


def test_the_waiters_of_a_delayed_semaphore_keep_its_capacity():
    shard = ShardWorld(DEFAULT)
    for lease in (1, 2):
        acquire(shard, lease, mode=SEMAPHORE, capacity=1, delay_ms=300)
    shard.locked(end_lease=LockEndLease(lease=1, unclean=True))
    assert shard.lock(acquire=acquire_request(3)).code == Code.LOCK_MODE_DIFFERS
    assert not release(shard, 3).HasField("holder")


@pytest.mark.parametrize("limit", ["locks_max", "lock_leases_max"])
def test_a_full_table_still_serves_its_locks_and_leases(limit):
    shard = ShardWorld(tiny(**{"locks_max": 9, "lock_leases_max": 9, "lease_attempts_max": 9, limit: 1}))
    acquire(shard, 1, mode=SHARED)
    assert shard.lock(acquire=acquire_request(2, "b")).code == Code.LOCK_TABLE_FULL
    assert acquire(shard, 1, attempt=2, mode=SHARED).granted


def test_a_wipe_ends_lock_delays_and_a_backlog():
    shard = ShardWorld(DEFAULT)
    for lease in range(1, 4):
        acquire(shard, lease, f"lock {lease}", delay_ms=300)
    shard.time_ms += 1000
    shard.pulse(keys_max=1, expires_all=True)
    shard.entry(Request(capability="reset", body=ShardWipe(batch_bytes=10**6).SerializeToString()))
    assert shard.views["lock"].pairs == {}


def test_a_table_that_was_preloaded_replaces_the_old_one_without_reading_again():
    shard, source = ShardWorld(DEFAULT), ShardWorld(DEFAULT)
    acquire(shard, 1, "old")
    acquire(source, 2, "new")
    machine, view = shard.applier.machines["lock"], source.views["lock"]
    run_at_once(machine.preload(view))()
    view.reset()
    machine.load(view)
    assert view.scans == 0
    assert [state_of(shard, name).holders_count for name in ("old", "new")] == [0, 1]


@pytest.mark.parametrize("expiry", [{"ttl_ms": 100}, {"wait_ms": 100}])
@pytest.mark.parametrize(("elapsed_ms", "code"), [(99, Code.DEADLOCK), (100, Code.OK)])
def test_a_cycle_is_a_deadlock_only_while_all_its_waits_last(expiry, elapsed_ms, code):
    shard = ShardWorld(DEFAULT)
    for lease, name in enumerate("abc", 1):
        acquire(shard, lease, name)
    acquire(shard, 1, "b", attempt=2)
    acquire(shard, 4, "c", owner="w2", **expiry)
    shard.time_ms += elapsed_ms
    assert shard.lock(acquire=acquire_request(3, "a", attempt=2)).code == code


@pytest.mark.parametrize(
    ("capacity", "held", "wanted", "is_deadlock"),
    [
        (2, [1, 1], [(1, 1), (2, 1)], True),
        (3, [1, 1, 1], [(1, 1), (2, 1), (3, 1)], False),  # Any holder could free a permit, so there is no edge.
        (4, [2, 2], [(1, 2), (2, 1)], True),
        (4, [2, 2], [(1, 3), (2, 1)], True),
        (4, [1, 3], [(1, 1), (1, 2), (2, 1)], True),
        (4, [1, 1, 2], [(1, 1), (2, 1), (3, 1)], False),
    ],
)
def test_holders_of_a_semaphore_that_want_more_permits(capacity, held, wanted, is_deadlock):
    shard = ShardWorld(DEFAULT)
    codes = []
    for lease, permits in [*enumerate(held, 1), *wanted]:
        request = acquire_request(lease, attempt=shard.index, mode=SEMAPHORE, capacity=capacity, permits=permits)
        codes.append(shard.lock(acquire=request).code)
    assert codes.pop() == (Code.DEADLOCK if is_deadlock else Code.OK) and not any(codes)


def counting(owner, method):
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def test_a_page_of_locks_visits_only_its_own():
    shard = ShardWorld(DEFAULT, checked=False)
    for lease in range(1, 60):
        acquire(shard, lease, f"{lease:02}")
    with counting(Lock, "is_free") as visits:
        page = shard.applier.query("lock", LockQuery(list=LockList(start="10", limit=2)))
    assert ([lock.name for lock in page.locks], page.next, visits.call_count) == (["10", "11"], "12", 3)


def test_the_search_for_a_deadlock_walks_a_queue_once():
    """All readers of one lock wait for another, so the search reaches each place in that queue."""
    shard = ShardWorld(DEFAULT, checked=False)
    acquire(shard, 1000, "b")
    for lease in range(1, 60):
        acquire(shard, lease, "a", mode=SHARED)
        acquire(shard, lease, "b", mode=SHARED, attempt=2)
    with counting(Claim, "has_live_lease") as visits:
        assert acquire(shard, 2000, "a").waiting
    assert visits.call_count < 4 * 60


@pytest.mark.parametrize("expiry", [{"ttl_ms": 1000}, {"ttl_ms": 60_000, "wait_ms": 1000}])
def test_a_small_pulse_makes_progress_on_a_lock_with_more_waiters_than_its_size(expiry):
    size = 16
    shard = ShardWorld(DEFAULT, checked=False)
    acquire(shard, 1, ttl_ms=60_000)
    acquire(shard, 2, ttl_ms=60_000)  # Expired waiters at the head of the queue would all be dropped at once.
    for lease in range(3, 3 * size):
        acquire(shard, lease, **expiry)
    shard.time_ms += 2000
    shard.pulse(size)
    shard.applier.check_invariants()
    assert size // 2 <= len(shard.lock_events()) <= size


def test_a_small_pulse_counts_the_waiters_of_all_locks_but_its_first():
    shard = ShardWorld(DEFAULT)
    for number, name in enumerate("abc", 1):
        acquire(shard, number, name, ttl_ms=100)
        for lease in range(10 * number, 10 * number + 4):
            acquire(shard, lease, name, mode=SHARED)
    shard.time_ms += 100
    shard.pulse(keys_max=6)
    assert {event.name for event in shard.lock_events()} == {"a", "b"}


def test_the_invariants_notice_two_exclusive_holders():
    shard, other = ShardWorld(DEFAULT), ShardWorld(DEFAULT)
    acquire(shard, 1)
    acquire(other, 2)
    for key, record in other.views["lock"].pairs.items():
        shard.views["lock"].put(key, record)
    shard.load()
    with pytest.raises(AssertionError, match="several exclusive holders"):
        shard.applier.check_invariants()
