"""Seeded properties: equivalent forms of a query agree, and so do copies that reach one state in different ways."""

import json
import random

import pytest

from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.graph_copy import GraphCopy
from tests.extensions.graph.engine.queries import rows

VALUES = [None, True, False, 0, 1, 1.0, 2**53 + 1, float(2**53), "1", "true", "[1]", "08:15", [1], [1.0], [True], []]
NODES = 7


@pytest.fixture(params=range(4))
def rng(request):
    return random.Random(request.param)


def random_graph(rng, values, relationships=9):
    """Return the changes that create a graph, which can have loops and parallel relationships."""
    parts = [f"(n{i}:{rng.choice('AAB')} {{v: {json.dumps(rng.choice(values))}, w: {i % 2}}})" for i in range(NODES)]
    for _ in range(relationships):
        parts.append(
            f"(n{rng.randrange(NODES)})-[:R {{v: {json.dumps(rng.choice(values))}}}]->(n{rng.randrange(NODES)})"
        )
    return execute(GraphCopy(), "CREATE " + ", ".join(parts), {}).changes


def load(changes):
    copy = GraphCopy()
    copy.apply_committed(changes)
    return copy


def assert_agree(copy, queries, **parameters):
    """Return the number of rows that all queries have."""
    expected, *others = (sorted(execute(copy, query, parameters).rows) for query in queries)
    for query, actual in zip(queries[1:], others, strict=True):
        assert actual == expected, (query, parameters)
    return len(expected)


@pytest.mark.long
def test_a_condition_selects_the_same_rows_wherever_and_however_it_is_written(rng):
    copy = load(random_graph(rng, VALUES))
    row_count = 0
    for value in VALUES:
        name = rng.choice("arb")
        template = rng.choice(
            ["(a:A<a>)-[r<r>]->(b<b>)", "(a<a>)-[r:R<r>]-(b<b>)", "(b {w: 1}), (a<a>)<-[r<r>]-(b<b>)"]
        )
        marked = template.replace(f"<{name}>", "#").replace("<a>", "").replace("<r>", "").replace("<b>", "")
        match = "MATCH " + marked.replace("#", "")
        forms = [
            f"{match} WITH * SKIP 0 WHERE {name}.v = VALUE",  # SKIP rules out an index.
            "MATCH " + marked.replace("#", " {v: VALUE}"),
            "UNWIND [{k: {v: VALUE}}] AS row MATCH " + marked.replace("#", " {v: row.k.v}"),
            f"{match} WHERE VALUE = {name}.v",
            f"{match} WHERE {name}.v IN [null, VALUE, VALUE]",
            f"{match} WHERE {name}.v = VALUE OR {name}.absent = 1",
            f"{match} WITH a, r, b, {name}.v AS v WHERE v = VALUE",
            f"{match} WHERE EXISTS {{ WITH VALUE AS v WHERE NOT {name}.v <> v }}",
        ]
        queries = [
            f"{form} RETURN a, r, b".replace("VALUE", text) for form in forms for text in ("$v", json.dumps(value))
        ]
        row_count += assert_agree(copy, queries, v=value)
    assert row_count


@pytest.mark.parametrize(
    "write",
    [
        "CREATE (n {v: VALUE})",
        "CREATE (n $map)",
        "CREATE (n {v: 5}) SET n += $map",
        "UNWIND [{v: VALUE}] AS row MERGE (n) ON CREATE SET n = row",
        "WITH VALUE AS v CREATE (n) FOREACH (x IN [v] | SET n.v = coalesce(x, n.v))",
    ],
)
def test_every_form_of_a_write_stores_the_value_with_its_type(write):
    for value in VALUES:
        for text in ("$map.v", json.dumps(value)):
            changes = execute(GraphCopy(), write.replace("VALUE", text), {"map": {"v": value}}).changes
            assert repr(rows(load(changes), "MATCH (n) RETURN n.v")) == repr([[value]])


@pytest.mark.parametrize("arrow", ["-", "->"])
@pytest.mark.long
def test_breadth_first_searches_agree_with_listing_every_path(rng, arrow):
    copy = load(random_graph(rng, [0, 1, 1], relationships=7))
    for bounds in ("", "0..1", "..2", "..3"):
        pattern = f"(a)-[*{bounds}]{arrow}(b)"
        assert assert_agree(copy, [f"MATCH {path}{pattern} RETURN DISTINCT a, b" for path in ("p = ", "")])
    pattern = f"(a)-[*]{arrow}(b)"
    for test in (
        "true",
        "1 < length(p)",
        "length(p) < 3",
        "all(r IN relationships(p) WHERE r.v = a.v)",
        "none(n IN nodes(p) WHERE n.v = 0)",
    ):
        listed = f"MATCH p = {pattern} WITH * WHERE a <> b AND {test} WITH a, b, min(length(p)) AS k, collect(p) AS ps"
        shortest = f"MATCH p = shortestPath({pattern}) WHERE a <> b AND {test} RETURN a, b, length(p)"
        assert_agree(copy, [f"{listed} RETURN a, b, k", shortest])
        every = f"MATCH p = allShortestPaths({pattern}) WHERE a <> b AND {test} RETURN p"
        assert_agree(copy, [f"{listed} UNWIND ps AS p WITH p WHERE length(p) = k RETURN p", every])


@pytest.mark.long
def test_commits_and_rollbacks_leave_a_copy_like_a_newly_loaded_one(rng):
    writes = [
        "MATCH (n {v: $x}) SET n.v = $y",
        "MATCH (n:A {v: $x}) REMOVE n:A SET n:B",
        "MATCH (n:B) SET n:A, n.w = $y",
        "MATCH (n {v: $x}) WITH n LIMIT 1 DETACH DELETE n",
        "MATCH ()-[r {v: $x}]->() SET r.v = $y",
        "MATCH (n) WITH n LIMIT 2 CREATE (n)-[:S {v: $x}]->(:A {v: $y, w: $x})",
    ]
    read = """UNWIND [0, 1, true] AS x RETURN COLLECT { MATCH (n:A {v: x, w: 1}) RETURN n },
        [p = ({v: x})--() | p], [p = ()-[{v: x}]->() | p], COUNT { (:B) }"""
    values = [0, 1, True, None]
    stored = random_graph(rng, values)
    copy = load(stored)
    for _ in range(25):
        changes = execute(copy, rng.choice(writes), {"x": rng.choice(values), "y": rng.choice(values)}).changes
        kept = rng.choice([changes, {}])
        copy.apply_committed(kept)
        stored |= kept
        fresh = load(dict(rng.sample(sorted(stored.items()), len(stored))))
        assert rows(copy, read) == rows(fresh, read)
