"""Uniqueness and existence constraints."""

import msgspec
import pytest

from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tests.extensions.graph.engine.queries import committed

UNIQUE = "CREATE CONSTRAINT u FOR (n:U) REQUIRE n.k IS UNIQUE"
COMPOSITE = "CREATE CONSTRAINT u FOR (n:U) REQUIRE (n.k, n.j) IS UNIQUE"
NOT_NULL = "CREATE CONSTRAINT u FOR (n:U) REQUIRE n.k IS NOT NULL"


def commit_each(*queries):
    """Run each query in its own transaction on a new graph, and return the result of the last one."""
    return execute(committed(*queries[:-1]), queries[-1], {})


def assert_violation(*queries):
    commit_each(*queries[:-1])
    with pytest.raises(GraphError, match="constraint u") as error:
        commit_each(*queries)
    assert error.value.status is (
        Status.CONSTRAINT_CREATION_FAILED if "CONSTRAINT" in queries[-1] else Status.CONSTRAINT_FAILED
    )


@pytest.mark.parametrize(
    "values", [(1234567890123456789, 1234567890123456790), (2**53 + 1, float(2**53)), (1, "true"), (1, "'1'")]
)
def test_distinct_values_are_no_duplicates(values):
    writes = [f"CREATE (:U {{k: {value}}})" for value in values]
    assert commit_each(UNIQUE, *writes).counters["nodes-created"] == 1
    assert commit_each(*writes, UNIQUE).counters == {"constraints-added": 1}


@pytest.mark.parametrize("values", [(1, 1.0), (2**63 - 1, 2**63 - 1), ([1], [1.0]), ("'a:b'", "'a:b'")])
def test_equal_values_are_duplicates(values):
    writes = [f"CREATE (:U {{k: {value}}})" for value in values]
    assert_violation(UNIQUE, *writes)
    assert_violation(*writes, UNIQUE)


def test_uniqueness_applies_to_nodes_with_the_label_and_all_keys():
    setup = COMPOSITE, "CREATE (:U {k: 1, j: 1}), (:U {k: 1, j: 2}), (:U {k: 1}), (:U {k: 1}), (:V {k: 1, j: 1})"
    assert_violation(*setup, "MATCH (n:V) SET n:U")
    assert_violation(*setup, "MATCH (n {j: 2}) SET n.j = 1")


def test_a_constraint_on_escaped_names_holds():
    constraint = "CREATE CONSTRAINT u FOR (n:`a:b`) REQUIRE n.`[k]` IS UNIQUE"
    assert_violation(constraint, "CREATE (:`a:b` {`[k]`: 1}), (:`a:b` {`[k]`: 1})")


def test_a_required_property_cannot_be_missing():
    assert_violation("CREATE (:U)", NOT_NULL)
    assert_violation(NOT_NULL, "CREATE (:U {k: false}), (:V)", "MATCH (n:U) REMOVE n.k")


def test_constraints_are_listed_and_dropped_in_their_own_graph():
    (row,) = commit_each(UNIQUE, "SHOW CONSTRAINTS").rows
    assert msgspec.msgpack.decode(row) == ["u", "UNIQUENESS", "NODE", ["U"], ["k"]]
    assert commit_each("SHOW CONSTRAINTS").rows == []
    assert commit_each(UNIQUE, UNIQUE.replace("FOR", "IF NOT EXISTS FOR")).changes == {}
    assert commit_each(UNIQUE, "DROP CONSTRAINT u").counters == {"constraints-removed": 1}
    commit_each(UNIQUE, "DROP CONSTRAINT u", "CREATE (:U {k: 1}), (:U {k: 1})")


def test_keys_and_constraints_on_relationships_hold():
    key = UNIQUE.replace("UNIQUE", "NODE KEY")
    assert_violation(key, "CREATE (:U)")
    assert_violation(key, "CREATE (:U {k: 1})", "CREATE (:U {k: 1})")
    create = "CREATE (:U {k: 1})-[:U {k: 1}]->(:U {k: 1})"
    assert_violation(UNIQUE.replace("(n:U)", "()-[n:U]-()"), create, create)


@pytest.mark.parametrize(
    ("query", "status", "words"),
    [
        (UNIQUE, Status.EQUIVALENT_RULE_EXISTS, "An equivalent constraint already exists"),
        (UNIQUE.replace(" u ", " v "), Status.CONSTRAINT_EXISTS, "`u`"),
        (NOT_NULL, Status.CONSTRAINT_NAME_EXISTS, "`u`"),
        ("DROP INDEX u", Status.INDEX_DROP_FAILED, "no index u"),
        ("CREATE (:U {k: 1}), (:U {k: 1})", Status.CONSTRAINT_FAILED, "already exists with label `U`"),
    ],
)
def test_errors_have_the_codes_and_words_that_mappers_expect(query, status, words):
    with pytest.raises(GraphError, match=words) as error:
        commit_each(UNIQUE, query)
    assert error.value.status is status
