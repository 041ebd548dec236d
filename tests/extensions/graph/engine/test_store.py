"""The graph store: compare-and-set, size limits, and the deletion of dropped graphs."""

import pytest

from tenfold.cluster.errors import Code
from tenfold.extensions.graph.engine import limits, store
from tenfold.extensions.graph.engine.entities import EntityKind, entity_key
from tenfold.extensions.graph.engine.graph_copy import GraphCopy
from tenfold.proto.gen.graph_pb2 import GraphAnswer, GraphEntity, GraphOp, GraphQuery, GraphResult
from tests.node.engines.database.restored_world import descendants
from tests.node.engines.database.store_world import StoreWorld


def commit_op(base, data_by_id):
    entities = [GraphEntity(key=entity_key(EntityKind.NODE, id), data=data) for id, data in data_by_id.items()]
    return GraphOp(epoch=base.epoch, version=base.version, entities=entities)


def run(world, op):
    return GraphResult.FromString(world.run(op).results[0])


def summaries(world):
    answer = GraphAnswer.FromString(world.ask(GraphQuery(kind=GraphQuery.LIST_GRAPHS)))
    return [(graph.nodes, graph.bytes) for graph in answer.graphs]


def test_a_commit_needs_the_current_version_and_epoch():
    world = StoreWorld("graph")
    first = run(world, commit_op(GraphResult(), {1: b"a"}))
    assert not run(world, commit_op(GraphResult(), {2: b"late"})).applied
    assert run(world, GraphOp(kind=GraphOp.DROP)).applied
    second = run(world, commit_op(GraphResult(), {1: b"bb"}))
    assert second.version == first.version
    assert not run(world, commit_op(first, {2: b"of the dropped graph"})).applied
    assert summaries(world) == [(1, 2)]


def create_loop(world):
    """Load a new copy, and commit a node with a relationship to itself. Return the keys of both."""
    page = GraphAnswer.FromString(world.ask(GraphQuery()))
    copy = GraphCopy()
    copy.apply_committed({entity.key: entity.data for entity in page.entities})
    assert len(copy.nodes.by_id) == sum(nodes for nodes, _ in summaries(world))
    node = copy.create_node((), {})
    copy.create_relationship(node, node, "LOOP", {})
    changes, _ = copy.take_changes()
    entities = [GraphEntity(key=key, data=data) for key, data in changes.items()]
    assert run(world, GraphOp(epoch=page.epoch, version=page.version, entities=entities)).applied
    return list(changes)


@pytest.mark.parametrize("is_in_backup", [True, False])
def test_no_id_repeats_after_a_restore(is_in_backup):
    original = StoreWorld("graph")
    keys = create_loop(original) if is_in_backup else []
    for world in descendants(original):
        keys += create_loop(world) + create_loop(world)
    assert len(set(keys)) == len(keys)


def test_a_full_graph_can_change_but_not_grow(monkeypatch):
    monkeypatch.setattr(limits, "GRAPH_ENTITIES_MAX", 2)
    world = StoreWorld("graph")
    full = run(world, commit_op(GraphResult(), {1: b"a", 2: b"b"}))
    assert world.run(commit_op(full, {3: b"c"})).code == Code.INVALID_ARGUMENT
    assert run(world, commit_op(full, {1: b"", 2: b"bbb", 3: b"c"})).applied
    assert summaries(world) == [(2, 4)]


def test_a_dropped_graph_is_purged_in_batches(monkeypatch):
    monkeypatch.setattr(store, "PAGE_ENTITIES_MAX", 2)
    world = StoreWorld("graph")
    run(world, commit_op(GraphResult(), dict.fromkeys(range(1, 4), b"old")))
    run(world, GraphOp(kind=GraphOp.DROP))
    run(world, commit_op(GraphResult(), {1: b"new"}))
    assert [run(world, GraphOp(kind=GraphOp.PURGE)).applied for _ in range(3)] == [True, True, False]
    assert [entity.data for entity in GraphAnswer.FromString(world.ask(GraphQuery())).entities] == [b"new"]
