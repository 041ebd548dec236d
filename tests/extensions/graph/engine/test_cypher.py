"""Cypher's answers. The expectations follow Neo4j's manual."""

import msgspec
import pytest

from tenfold.extensions.graph.engine.cypher.classification import Operation, classify
from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.errors import GraphError, Status
from tenfold.extensions.graph.engine.graph_copy import GraphCopy
from tenfold.extensions.graph.engine.messages import Extension
from tests.extensions.graph.engine.cypher_cases import ANSWERS, CHAIN, ERRORS, PARAMETERS


def show_entity(code, data):
    """Show a node as its labels and properties, a relationship as its type and properties, and a path as names."""
    fields = msgspec.msgpack.decode(data)
    return [node[-1]["name"] for node in fields[0]] if code == Extension.PATH else tuple(fields[-2:])


@pytest.fixture(scope="module")
def copy():
    copy = GraphCopy()
    copy.begin({})
    copy.apply_committed(execute(copy, CHAIN, {}).changes)
    return copy


@pytest.fixture
def run(copy):
    """Return a function that runs a query and returns its rows. The test's changes are dropped afterwards."""
    copy.begin({})

    def run(query, **parameters):
        result = execute(copy, query, PARAMETERS | parameters)
        return [msgspec.msgpack.decode(row, ext_hook=show_entity) for row in result.rows]

    return run


REFUSALS = {
    "LOAD CSV FROM 'file:///data.csv' AS row RETURN row": "LOAD CSV",
    "USE other MATCH (n) RETURN n": "USE",
    "EXPLAIN MATCH (n) RETURN n": "EXPLAIN",
    "RETURN 1; RETURN 2": "More than one statement",
    "CREATE (a) RETURN apoc.text.join([], '')": "apoc.text.join",
    "RETURN point({x: 1, y: 2})": "point",
    "MATCH (a) ((b)-->(c))+ (d) RETURN a": "quantified path",
    "MATCH p = SHORTEST 2 (a)-->+(b) RETURN p": "SHORTEST",
    "MATCH (a) SET a:$(a.name)": "dynamic label",
    "MATCH (a:$any($a)) RETURN a": "dynamic label",
    "CYPHER 25 RETURN 1": "CYPHER 25",
    "CYPHER runtime=parallel RETURN 1": "runtime=parallel",
    "MATCH ALL SHORTEST (a)-->+(b) RETURN a": "selector ALL",
    "CREATE INDEX FOR (n:P) ON (n.n) OPTIONS {indexProvider: 'text-1.0'}": "OPTIONS",
    "RETURN 1 IS :: INTEGER": "type or normalization predicate",
    "CALL { CREATE () } IN TRANSACTIONS ON ERROR CONTINUE": "ON ERROR",
    "CREATE FULLTEXT INDEX f FOR (n:P) ON EACH [n.name]": "FULLTEXT",
    "SHOW DATABASES YIELD name": "with YIELD",
    "RETURN trim(BOTH 'x' FROM $a)": "with FROM",
    "SHOW INDEXES YIELD name, readCount": "column readCount",
    "RETURN 'a' =~ '(?U)a'": "flag",
    r"RETURN 'a' =~ '\\p{IsLatin}'": "IsLatin",
    "SHOW USERS": "SHOW USERS",
    "RETURN date('9999-12-31') + duration('P1D')": "year outside",
}


@pytest.mark.parametrize("query", ANSWERS)
def test_answer(run, query):
    assert repr(run(query)) == repr(ANSWERS[query])  # The text also tells 1 from 1.0 and from True.


@pytest.mark.parametrize("query", REFUSALS)
def test_a_construct_is_refused_by_name(run, query):
    with pytest.raises(GraphError, match=REFUSALS[query]) as refusal:
        run(query)
    assert refusal.value.status is Status.UNSUPPORTED


@pytest.mark.parametrize("query", ERRORS)
def test_error(run, query):
    with pytest.raises(GraphError) as error:
        run(query)
    assert error.value.status is ERRORS[query]


HOSTILE_TEXTS = [
    "O'Brien",
    "x' OR '1'='1",
    'a"); DROP TABLE nodes; --',
    "back\\slash\\",
    "%s%n_",
    "a`b",
    "[1]",
    "é\n😀",
]


@pytest.mark.parametrize("text", HOSTILE_TEXTS)
def test_parameters_stay_data(run, text):
    run("CREATE (:T {v: $v})-[:R {v: $v}]->(:U)", v=text)
    run("UNWIND $l AS r MERGE (a:T {v: r.v}) SET a.w = r.v, a.l = [r.v], a += $m", l=[{"v": text}], m={"k'": text})
    run("MERGE (a:T {v: $v}) WITH a MATCH (b:U) MERGE (a)-[:R {v: $v}]->(b)", v=text)
    query = "MATCH (a {v: $v})-[r {v: $v}]->() WHERE a.w STARTS WITH $v AND $v IN a.l RETURN a, r.v, a.w"
    properties = dict(sorted({"v": text, "w": text, "l": [text], "k'": text}.items()))
    assert run(query, v=text) == [[(["T"], properties), text, text]]
    assert run("MATCH (a) OPTIONAL MATCH (a)-[r {v: $v}]->() RETURN count(a), count(r)", v=text) == [[5, 1]]


@pytest.mark.parametrize("text", HOSTILE_TEXTS)
def test_labels_types_and_keys_stay_data(run, text):
    def run_with_name(query):
        return run(query.replace("NAME", "`" + text.replace("`", "``") + "`"))

    run_with_name("CREATE (:NAME {NAME: 1})-[:NAME {NAME: 2}]->(:U)")
    run_with_name("MERGE (a:NAME {NAME: 1}) WITH a MATCH (b:U) MERGE (a)-[:NAME]->(b) SET b.NAME = 3")
    assert run_with_name("MATCH (a:NAME {NAME: 1})-[r:NAME]->(b) RETURN a, r, b.NAME AS NAME") == [
        [([text], {text: 1}), (text, {text: 2}), 3]
    ]
    assert run_with_name("MATCH (:NAME)-[:NAME*]->(b) WHERE (b)<-[:NAME]-(:NAME) RETURN count(*)") == [[1]]
    assert run_with_name("MATCH (b:U) REMOVE b.NAME WITH b AS NAME RETURN NAME") == [[(["U"], {})]]
    assert run("MATCH (a) RETURN count(a)") == [[5]]


def test_shortest_paths_are_found_in_a_graph_with_many_cycles(run):
    """A 12 by 12 grid has far too many paths to list."""
    run("UNWIND range(0, 143) AS i CREATE (:Cell {i: i})")
    steps = [[i, i + 1] for i in range(144) if i % 12 < 11] + [[i, i + 12] for i in range(132)]
    run("UNWIND $s AS s MERGE (a:Cell {i: s[0]}) MERGE (b:Cell {i: s[1]}) CREATE (a)-[:NEXT]->(b)", s=steps)
    assert run("MATCH p = shortestPath((:Cell {i: 143})-[*]-(:Cell {i: 0})) RETURN length(p)") == [[22]]
    assert run("MATCH p = allShortestPaths((:Cell {i: 0})-[*]-(:Cell {i: 39})) RETURN count(p)") == [[20]]


def test_an_empty_result_has_its_columns(copy):
    copy.begin({})
    assert execute(copy, "MATCH (b:Z)-[r]->(a) RETURN *, a.x + 1, r AS `s t`", {}).columns == [
        *"abr",
        "a.x + 1",
        "s t",
    ]


def test_statistics_count_each_change(copy):
    copy.begin({})
    query = "MATCH (a {name: 'A'}), (c {name: 'C'}) SET a.n = 'x', a:Q DETACH DELETE c CREATE (:T {v: 1}) RETURN 1"
    expected = {"labels-added": 2, "nodes-created": 1, "nodes-deleted": 1, "properties-set": 2}
    assert execute(copy, query, {}).counters == expected | {"relationships-deleted": 1}


def test_the_nulls_of_an_assigned_map_count_as_set_properties(copy):
    copy.begin({})
    assert execute(copy, "MATCH (a {n: 3}) SET a += {absent: null}", {}).counters == {"properties-set": 1}


def test_further_columns_of_a_listing_are_returned_only_by_yield(run):
    run("CREATE CONSTRAINT c FOR (p:P) REQUIRE p.n IS UNIQUE")
    run("CREATE INDEX i FOR (p:P) ON (p.name)")
    assert run("SHOW CONSTRAINTS YIELD ownedIndex") == [["c"]]
    assert run("SHOW INDEXES YIELD name, state, owningConstraint") == [["i", "ONLINE", None]]
    assert run("SHOW INDEXES WHERE state = 'ONLINE'") == [["i", "RANGE", "NODE", ["P"], ["name"]]]


def test_changes_contain_strings_and_names_as_the_client_wrote_them(copy):
    copy.begin({})
    changes = execute(copy, "CREATE (:`a:b` {`[k]`: ['{}', 'true']})", {}).changes
    assert [msgspec.msgpack.decode(data) for data in changes.values()] == [[["a:b"], {"[k]": ["{}", "true"]}]]
    copy.begin(changes)
    (row,) = execute(copy, "MATCH (a:`a:b`) RETURN a.`[k]`", {}).rows
    assert msgspec.msgpack.decode(row) == [["{}", "true"]]


def test_a_constraint_holds_in_another_copy(copy):
    copy.begin({})
    result = execute(copy, "CREATE CONSTRAINT names IF NOT EXISTS FOR (p:P) REQUIRE p.name IS UNIQUE", {})
    assert result.counters == {"constraints-added": 1}
    other = GraphCopy()
    other.apply_committed(result.changes)
    other.begin({})
    execute(other, "CREATE (:P {name: 'A'}), (:P {name: 'B'})", {})
    with pytest.raises(GraphError) as error:
        execute(other, "MATCH (b {name: 'B'}) SET b.name = 'A'", {})
    assert error.value.status is Status.CONSTRAINT_FAILED


@pytest.mark.parametrize(
    ("query", "operation"),
    [
        ("MATCH (n:Create {set: 'DELETE'}) /* MERGE */ RETURN n.remove AS create // SET", Operation.READ),
        ("MATCH (n) FOREACH (x IN [1] | set n.x = x)", Operation.WRITE),
        ("CREATE index = (a)-[:R]->(b)", Operation.WRITE),
        ("CREATE INDEX FOR (n:P) ON (n.x)", Operation.SCHEMA),
        ("DROP DATABASE `a-b` IF EXISTS;", Operation.DROP),
    ],
)
def test_classification(query, operation):
    assert classify(query).operation is operation
