"""A lock operation does not visit the locks, holders and waiters that it neither returns nor changes."""

from unittest.mock import patch

from tenfold.cluster.limits import DEFAULT
from tenfold.node.engines.lock.records import Claim, Lock
from tenfold.proto.gen.lock_pb2 import SHARED, LockList, LockQuery
from tests.node.engines.lock.test_machine import acquire
from tests.node.replication.state_machine.shard_world import ShardWorld

COUNT = 60


def counting(owner, method):
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def test_a_page_of_locks_visits_only_its_own():
    shard = ShardWorld(DEFAULT, checked=False)
    for lease in range(1, COUNT):
        acquire(shard, lease, f"{lease:02}")
    with counting(Lock, "is_free") as visits:
        page = shard.applier.query("lock", LockQuery(list=LockList(start="10", limit=2)))
    assert ([lock.name for lock in page.locks], page.next, visits.call_count) == (["10", "11"], "12", 3)


def test_the_search_for_a_deadlock_walks_a_queue_once():
    """All readers of one lock wait for another, so the search reaches each place in that queue."""
    shard = ShardWorld(DEFAULT, checked=False)
    acquire(shard, 1000, "b")
    for lease in range(1, COUNT):
        acquire(shard, lease, "a", mode=SHARED)
        acquire(shard, lease, "b", mode=SHARED, attempt=2)
    with counting(Claim, "has_live_lease") as visits:
        assert acquire(shard, 2000, "a").waiting
    assert visits.call_count < 4 * COUNT
