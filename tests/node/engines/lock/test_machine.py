"""Events, queries, storage cost and lease ownership. `test_model.py` covers who is granted which lock."""

from unittest.mock import patch

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.lock.records import Claim, Lock
from tenfold.proto.gen.lock_pb2 import (
    SEMAPHORE,
    SHARED,
    LockEdges,
    LockEndLease,
    LockEvent,
    LockList,
    LockQuery,
    LockRelease,
    LockRenew,
)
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


@pytest.mark.long
@pytest.mark.parametrize("expiry", [{"ttl_ms": 1000}, {"ttl_ms": 60_000, "wait_ms": 1000}])
def test_a_small_pulse_makes_progress_on_a_lock_with_more_waiters_than_its_size(expiry):
    size = 16
    shard = ShardWorld(DEFAULT)
    acquire(shard, 1, ttl_ms=60_000)
    acquire(shard, 2, ttl_ms=60_000)  # Expired waiters at the head of the queue would all be dropped at once.
    for lease in range(3, 3 * size):
        acquire(shard, lease, **expiry)
    shard.time_ms += 2000
    shard.pulse(size)
    assert size // 2 <= len(shard.lock_events()) <= size
