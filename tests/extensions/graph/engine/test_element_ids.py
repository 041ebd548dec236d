"""An element id finds its element, and so does the short form that releases up to 0.5 returned."""

import pytest

from tenfold.extensions.graph.engine.element_ids import ElementIds
from tests.extensions.graph.engine.queries import committed, rows

IDS = ElementIds.of_graph("neo4j")


@pytest.fixture(scope="module")
def copy():
    """The first node and the relationship have the same `id`."""
    return committed("CREATE (:P {name: 'A'})-[:K]->(:P {name: 'B'})")


@pytest.mark.parametrize(
    "query",
    [
        "MATCH (n) WHERE elementId(n) = $id",
        "MATCH (n) WHERE $id = elementId(n)",
        "MATCH (n) WHERE NOT elementId(n) <> $id",
        "MATCH (n) WHERE elementId(n) IN ['other', $id, null]",
        "MATCH (n) WHERE NOT (NOT elementId(n) IN [$id])",
        "MATCH (n) WHERE $id IN [elementId(n)]",
        "MATCH (n) WHERE $id IN [x IN [n] | elementId(x)]",
        "MATCH (n) WHERE any(x IN [$id] WHERE x = elementId(n))",
        "MATCH (n) WHERE CASE elementId(n) WHEN $id THEN true END",
        "MATCH (n) WITH n, elementId(n) AS e WHERE e = $id",
        "MATCH (n) WITH n, elementId(n) AS e LIMIT 9 WITH n, e WHERE e IN [$id]",
        "MATCH (n) WITH n, collect(elementId(n)) AS ids WHERE $id IN ids",
        "UNWIND [{id: $id}] AS row MATCH (n) WHERE elementId(n) = row.id",
        "CREATE (:Note {about: $id}) WITH 1 AS one MATCH (n:P) MATCH (:Note {about: elementId(n)})",
        "CREATE (:Note {about: $id, x: 1}) WITH 1 AS one MATCH (n:P), (:Note {about: elementId(n), x: 1})",
    ],
)
@pytest.mark.parametrize(
    ("element_id", "names"),
    [
        (IDS.node(1), [["A"]]),
        ("1", [["A"]]),
        ("01", []),
        (1, []),
        (IDS.relationship(1), []),
        (ElementIds.of_graph("other").node(1), []),
    ],
    ids=["long", "short", "padded", "integer", "relationship", "other graph"],
)
def test_a_node_is_found_only_by_its_own_ids(copy, query, element_id, names):
    copy.begin({})
    assert rows(copy, f"{query} RETURN n.name", id=element_id) == names


def test_a_relationship_is_found_by_both_forms_and_differs_from_the_node_with_its_id(copy):
    for element_id in IDS.relationship(1), "1":
        assert rows(copy, "MATCH ()-[r]->() WHERE elementId(r) = $id RETURN type(r)", id=element_id) == [["K"]]
    query = "MATCH (n)-[r]->() RETURN id(n) = id(r), elementId(n) = elementId(r), elementId(n) IN [elementId(r)]"
    assert rows(copy, query) == [[True, False, False]]


def test_an_element_id_is_a_string_and_null_for_null(copy):
    query = "OPTIONAL MATCH (n:None) WITH elementId(n) AS e RETURN size(e), e = '1', e IN ['1'], '1' IN [e], size([e])"
    assert rows(copy, query) == [[None, None, None, None, 1]]
