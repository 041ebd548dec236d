"""`MoveTracker` counts a move as finished only when the shard map shows it."""

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.local.moves import MoveTracker
from tenfold.cluster.ring.shard_map import LEARNER, LEAVING, VOTER, first_map
from tenfold.proto.gen.meta_pb2 import Member
from tenfold.proto.gen.node_pb2 import Move
from tests.refused import refused

NODES = ("n1", "n2", "n3", "n4")


def initial_map():
    """Return a map in which every shard has replica 1 on n1, 2 on n2 and 3 on n3, and n4 holds nothing."""
    shard_map = first_map(b"c" * 16, [(node, f"{node}:1", "") for node in NODES[:3]], 3, 3)
    shard_map.members.add(node="n4", address="n4:1")
    for shard in shard_map.shards:
        set_replicas(shard_map, shard.id, (1, "n1", VOTER), *OTHERS)
    return shard_map


def move(shard, source, to):
    return Move(shard=shard, to=to, why="rebalance", **{"from": source})


def set_replicas(shard_map, shard, *rows):
    replicas = shard_map.shards[shard].replicas
    del replicas[:]
    for number, node, stage in rows:
        replicas.add(id=number, node=node, stage=stage)


OTHERS = ((2, "n2", VOTER), (3, "n3", VOTER))


@pytest.mark.parametrize("started", [False, True])
def test_a_rebuild_on_the_same_node_counts_only_when_it_has_finished(started):
    shard_map = initial_map()
    learning = ((1, "n1", LEAVING), (4, "n1", LEARNER), *OTHERS)
    if started:
        set_replicas(shard_map, 1, *learning)
    tracker = MoveTracker(shard_map, [move(1, "n1", "n1")])
    assert not tracker.finished_moves(shard_map)
    set_replicas(shard_map, 1, *learning)
    assert not tracker.finished_moves(shard_map)
    set_replicas(shard_map, 1, (4, "n1", VOTER), *OTHERS)
    assert tracker.finished_moves(shard_map) == tracker.planned


@pytest.mark.parametrize(("state", "word"), [(Member.DOWN, "down"), (Member.LEAVING, "leaving"), (None, "removed")])
def test_moves_to_an_unavailable_node_are_reported_as_failed(state, word):
    shard_map = initial_map()
    tracker = MoveTracker(shard_map, [move(shard, "n1", "n4") for shard in (0, 1, 2, 3)] + [move(1, "n3", "n5")])
    shard_map.members.add(node="n5", address="n5:1")
    set_replicas(shard_map, 1, (1, "n1", VOTER), (2, "n2", VOTER), (4, "n5", VOTER))
    if state is None:
        del shard_map.members[3]
    else:
        shard_map.members[3].state = state
    with refused(Code.UNAVAILABLE) as raised:
        tracker.final_result(shard_map)
    assert raised.value.message == (
        f"1 replicas moved; n4 is {word}, so these did not move: "
        "meta n1 -> n4, shard 1 n1 -> n4, shard 2 n1 -> n4, and 1 more"
    )


def test_a_planned_move_that_became_unnecessary_is_not_a_failure():
    shard_map = initial_map()
    tracker = MoveTracker(shard_map, [move(1, "n1", "n4"), move(2, "n1", "n4")])
    set_replicas(shard_map, 2, (4, "n4", VOTER), *OTHERS)
    assert tracker.final_result(shard_map) == [move(2, "n1", "n4")]
