"""A restored shard issues no id that its original has issued, and its messages keep their ages."""

import pytest

from tenfold.node.engines.database.counters import advance_counters
from tenfold.node.engines.database.pages import AppliedPages
from tenfold.node.engines.queue.deduplication import DEDUPLICATION_WINDOW_MS
from tenfold.node.engines.two_phase_commit.participant import Participant
from tenfold.proto.gen.blob_pb2 import BlobQuery
from tenfold.proto.gen.txn_pb2 import Txn
from tests.node.engines.blob.test_store import Bucket
from tests.node.engines.database.store_world import StoreWorld
from tests.node.engines.queue.test_store import create_queue, delete, receive, run_ops, send, states

YEAR_MS = 365 * 86_400_000


def restore(original, clock_ms):
    """Return a shard that is restored from the present state of `original`."""
    world = StoreWorld(original.store_name)
    world.now_ms = original.now_ms
    world.leader_view.update(original.leader_view)
    floor = AppliedPages(world.leader_view).last_commit + 1000
    advance_counters(world.leader_view, Participant, floor, shard_ms=world.now_ms, clock_ms=clock_ms)
    world.follower_view.update(world.leader_view)
    return world


def descendants(original):
    """Return shards with a common past, which all continue from the same shard time."""
    first = restore(original, YEAR_MS)
    return [original, first, restore(original, YEAR_MS + 5000), restore(first, YEAR_MS + 9000), restore(first, 0)]


@pytest.fixture
def queues():
    world = StoreWorld("queue")
    create_queue(world, kept_ms=10_000, visibility_ms=1000)
    return world


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_receipt_deletes_a_message_only_in_the_cluster_that_issued_it(queues, is_reset):
    receipts = {}
    for world in descendants(queues):
        if is_reset:
            assert world.txn(Txn(step=Txn.WIPE, wipe={"rows_max": 1000, "final": True})).wiped_in_commit
            world.leader = StoreWorld("queue").leader  # A new leader knows only what is stored.
        run_ops(world, send(b"new"))
        (receipts[world],) = receive(world)
    for world in receipts:
        foreign = [delete(receipt) for issuer, receipt in receipts.items() if issuer is not world]
        assert not any(result.found for result in run_ops(world, *foreign))
        assert run_ops(world, delete(receipts[world]))[0].found


def test_messages_of_every_era_are_retained_exactly_as_long_as_without_a_restore(queues):
    def count_over_time(world, interrupt):
        for number in range(1, 4):
            run_ops(world, send(b"just before"))
            world = interrupt(world, number * YEAR_MS)
            run_ops(world, send(b"just after"))
            world.now_ms += 1000
        world.now_ms += 7000
        counts = []
        for step_ms in [1, 1, 998] * 3:
            world.now_ms += step_ms
            counts.append(states(world).queues[0].ready)
        return counts

    restored_counts = count_over_time(restore(queues, YEAR_MS // 2), restore)
    assert restored_counts == count_over_time(queues, lambda world, _: world) == [6, 4, 4, 4, 2, 2, 2, 0, 0]


def test_a_deduplication_window_continues_across_a_restore(queues):
    def send_once(world):
        return run_ops(world, send(b"job", once="job"))[0].id

    first = send_once(queues)
    world = restore(queues, YEAR_MS)
    world.now_ms += DEDUPLICATION_WINDOW_MS
    assert send_once(world) == first
    world.now_ms += 2
    second = send_once(world)
    assert first != second == send_once(world)
    world.now_ms += DEDUPLICATION_WINDOW_MS + 2
    assert send_once(world) != second


def test_no_version_id_or_generation_of_an_object_repeats():
    bucket = Bucket(versioning="Enabled")
    versions = []
    for world in descendants(bucket.world):
        bucket.world = world
        bucket.put("key")
        versions.append(bucket.ask(BlobQuery.GET, key="key").object)
    assert len({stored.version for stored in versions}) == len({stored.generation for stored in versions}) == 5
