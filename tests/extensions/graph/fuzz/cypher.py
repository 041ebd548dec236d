"""Cypher statements, which are parsed and run on a small graph.

Only GraphError escapes. A statement that is classified as a read changes nothing, and a rollback undoes any other.
"""

from contextlib import suppress

from tenfold.extensions.graph.engine.cypher.classification import Operation, classify
from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.errors import GraphError
from tenfold.extensions.graph.engine.graph_copy import GraphCopy

INPUT_BYTES_MAX = 300
KEYWORDS = b"MATCH OPTIONAL WHERE WITH RETURN MERGE SET DELETE UNWIND AS LIMIT IN CASE NOT OR DISTINCT null true"
DICTIONARY = [
    *(b" " + word + b" " for word in KEYWORDS.split()),
    *b"( ) [ ] { } , . .. : | * % / ^ = <> - -> <- ` ' $p // /* shortestPath( sum( 1e308 9223372036854775807".split(),
]
STORED = execute(
    GraphCopy(), "CREATE (a:L {k: 1, x: 'a'})-[:T {w: 1}]->(b:L {k: 2})-[:T]->(a), (b)-[:U]->(b)", {}
).changes


def seeds():
    return [
        b"MATCH p = shortestPath((a:L {k: 1})-[:T*..3]-(b)) RETURN [n IN nodes(p) | n.k], a.k % 2 / b.k",
        b"MATCH (a) OPTIONAL MATCH (a)<-[r {w: 1}]-(b:L) WHERE (a)-->({k: 1}) RETURN *, sum(r.w) ORDER BY sum(r.w)",
        b"UNWIND $p AS row MERGE (a:L {k: row.k}) ON CREATE SET a += row WITH a LIMIT 1 RETURN min(a.x)",
        b"MATCH (a:L|M) CALL (a) { MATCH (a)-[r]->(b) DELETE r RETURN b } RETURN b {.*, n: COUNT { (b)--() }}",
        b"MATCH (a) WHERE a.k IN [1, 2.0] FOREACH (x IN [a] | REMOVE x:L DETACH DELETE x)",
        b"RETURN datetime('2024-03-31T01:30[Europe/Paris]') + duration('P1M2.5D') * 2, date({year: 2024, week: 9}).day",
        b"RETURN reduce(s = 0, x IN [1, 2][0..] | s + x ^ 2), CASE 1 WHEN 2 THEN 'a' =~ 'b+' ELSE round(1.25, 1) END",
        b"CREATE CONSTRAINT c IF NOT EXISTS FOR (n:L) REQUIRE (n.k, n.x) IS UNIQUE",
        b"SHOW INDEXES YIELD name WHERE name <> '\\u0041' RETURN count(*)",
    ]


def contents(copy):
    return copy.rules, [
        (repr(sorted(table.by_id.items())), table.by_label.keys()) for table in (copy.nodes, copy.relationships)
    ]


def check(data):
    query = data.decode(errors="replace")
    copy, untouched = GraphCopy(), GraphCopy()
    copy.apply_committed(STORED)
    untouched.apply_committed(STORED)
    with suppress(GraphError):
        operation = classify(query).operation
        if "range" not in query.lower():  # It can run for ever, and only a worker process has a time limit.
            result = execute(copy, query, {"p": [{"k": 1}, {"k": 3, "x": None}]})
            assert operation is not Operation.READ or not result.changes
    copy.begin({})
    assert contents(copy) == contents(untouched)
