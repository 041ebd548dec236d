"""A query that touches few entities makes the same number of function calls in a graph of ten times the size."""

import cProfile

import pytest

from tests.extensions.graph.engine.queries import committed, rows


@pytest.fixture(scope="module")
def copies():
    """Rings of 100 and 1,000 nodes, each with a hub that is connected to all of them."""
    return [
        committed(
            "CREATE CONSTRAINT FOR (n:P) REQUIRE n.id IS UNIQUE",
            f"CREATE (h:Hub) WITH h UNWIND range(1, {size}) AS i CREATE (h)-[:HAS]->(:P {{id: i, x: i % 2, y: i % 2}})",
            f"MATCH (a:P), (b:P {{id: a.id % {size} + 1}}) CREATE (a)-[:NEXT {{id: a.id}}]->(b)",
        )
        for size in (100, 1000)
    ]


def count_calls(copy, query):
    copy.begin({})
    with cProfile.Profile() as profile:
        assert rows(copy, query, ids=[3, 4])
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize(
    "query",
    [
        "UNWIND [{a: 1, b: 2}] AS row MATCH (a:P {id: row.a}), (b:P {id: row.b}) CREATE (a)-[:K]->(b) RETURN 1",
        "MATCH (n:P) WHERE n.id IN $ids RETURN n",
        "MATCH (n) WHERE 3 = n.id OR n['id'] = 4 RETURN n",
        "MATCH (n:P {x: 0, y: 1}) RETURN count(n)",
        "MATCH (n:P) WHERE $ids IS NULL OR n.id IN $ids RETURN n",
        "MERGE (n:P {id: randomUUID()}) RETURN n",
        "MATCH (a:P), (b:P) WHERE a.id = b.id + 1 RETURN a LIMIT 3",
        "MATCH (n) WHERE n:Hub RETURN n",
        "MATCH (a), (b) WHERE elementId(a) = '3' AND id(b) IN $ids RETURN a",
        "MATCH (a:P {id: 3}) MATCH (b) WHERE elementId(b) = elementId(a) RETURN b",
        "MATCH (n:P) WITH n AS m, n.id AS id WHERE id = 3 RETURN m",
        "MATCH (a:P) MATCH (b:P) WHERE a.id = 3 AND b.id = 4 RETURN a",
        "MATCH (a:P), (b:P) WHERE a.id = b.id + 1 AND b.id = 4 RETURN a",
        "MATCH ()-[r:NEXT {id: 3}]-() RETURN r",
        "MATCH (a:P)-[:NEXT*1..4]->(b) WHERE b.id = 9 RETURN count(a)",
        "MATCH (h:Hub) MATCH (h)-->()-[:NEXT]->(n {id: 3}) RETURN n",
        "MATCH (h:Hub) UNWIND $ids AS id MERGE (h)-[:HAS]->(n:P {id: -id}) RETURN n",
        "MATCH (h:Hub), (n:P {id: 3}) MERGE (h)-[r:HAS]->(n) RETURN r",
        "MATCH (h:Hub) OPTIONAL MATCH (h)-->(n) WHERE n.id IN $ids RETURN n",
        "MATCH p = shortestPath((:P {id: 3})-[:NEXT*]-(:P {id: 9})) RETURN p",
        "MATCH (n:P {id: 3}) DETACH DELETE n RETURN 1",
        "MATCH (n:P)-->(m) RETURN m LIMIT 3",
    ],
)
def test_the_cost_does_not_grow_with_the_graph(copies, query):
    # The first run builds the indexes.
    small, large = (min(count_calls(copy, query) for _ in range(2)) for copy in copies)
    assert large < 1.1 * small


def test_an_unbounded_pattern_has_no_hidden_bound(copies):
    copies[1].begin({})
    assert rows(copies[1], "MATCH (:P {id: 1})-[:NEXT*]->(n) RETURN count(n)") == [[1000]]
    assert rows(copies[1], "MATCH (:P {id: 1})-[*]-(n) RETURN count(DISTINCT n)") == [[1001]]
