"""Shard databases that were restored from a backup."""

from tenfold.node.engines.database.counters import advance_counters
from tenfold.node.engines.database.pages import AppliedPages
from tenfold.node.engines.two_phase_commit.participant import Participant
from tests.node.engines.database.store_world import StoreWorld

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
