"""The statements for which Tenfold and Neo4j are known to differ. docs/services/graph.md lists the kinds."""

ACCEPTED_ONLY_HERE = """
MATCH p = shortestPath((a {n: 1})-[* {w: 1}]-(b {n: 2})) RETURN length(p)
MATCH (a) CALL { WITH a RETURN a.n } RETURN 1
WITH [1] AS all RETURN size(all), count(all), all(x IN all WHERE x = 1)
CREATE CONSTRAINT indexed FOR (n:P) REQUIRE n.n IS UNIQUE
CREATE INDEX constrained FOR (n:P) ON (n.n)
MATCH (a {n: 1}) SET a += $nothing
CREATE (a {l: [1, 'a']}) RETURN a.l
MATCH (a) WITH collect(a) AS l DETACH DELETE l
CREATE (a) MATCH (b) RETURN count(*)
CREATE (a) UNWIND [1] AS x RETURN x
MATCH (a) SET a.x = 1 CALL db.labels() YIELD label RETURN count(*)
RETURN 017
RETURN 1 != 2
RETURN {'a': 1}
RETURN 'a' + true
MATCH (a) WHERE exists(a.ok) RETURN a.n
MATCH (a) RETURN length(a.name)
MATCH (a)-[r:K|:L]->(b) RETURN r.w
MATCH (a:P:Q|R) RETURN a
MATCH (a)-->{2,1}(b) RETURN a
RETURN range(1, $nothing)
RETURN round(125, -1)
MATCH (a) CALL db.labels() RETURN count(*)
UNWIND [1.0] AS f RETURN range(0, f), round(1.25, f)
MATCH (a) WHERE exists((a)-[r]->(b {n: 3})) SET a += $nothing, a:A RETURN labels(a)
MATCH (a:P) WHERE toString(a.ok) = 'true' AND 'x' + isEmpty(a.tags) = 'xfalse' RETURN a.name
MATCH p = shortestPath((a:P)-[*]-(b:P)) RETURN length(p)
MATCH (a {n: 1}) MATCH p = shortestPath((a)-[*]-(a)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) RETURN shortestPath((a)-[*]-(b))
MATCH (a {n: 1}), (b {n: 1}) MATCH p = allShortestPaths((a)-[*..3]->(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) OPTIONAL MATCH p = shortestPath((a)-[*]-(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) MATCH p = shortestPath((a)--(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) MATCH p = shortestPath((a)-[*]-(b)) WHERE length(p) > 1 RETURN p
WITH 1 AS x RETURN EXISTS { WITH 2 AS x RETURN x } AS r
WITH 1 AS x RETURN COUNT { WITH 2 AS x RETURN x } AS r
WITH 1 AS x RETURN COLLECT { WITH 2 AS x MATCH (a) RETURN a.n } AS r
WITH 1 AS x RETURN COLLECT { RETURN 2 AS x } AS r
MATCH (a) RETURN COLLECT { RETURN a {.n} } AS r
WITH 1 AS x CALL (x) { WITH 2 AS x RETURN x AS y } RETURN y
MATCH (a) CALL { WITH a WHERE a.n = 1 RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a ORDER BY a.n RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a LIMIT 1 RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH DISTINCT a RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a AS b RETURN b.n AS n } RETURN n
MATCH (a) CALL { WITH a, 1 AS one RETURN one } RETURN one
MATCH p = shortestPath((a:P)-[*]-(b:P)) RETURN count(p)
WITH 1 AS x RETURN COLLECT { WITH 2 AS x WITH x RETURN x } AS l, x
WITH 1 AS x CALL (x) { WITH 2 AS x RETURN x AS y } RETURN x, y
RETURN 'aa' =~ '(?P<n>a)(?P=n)', 'aa' =~ 'a{,2}', '{a}' =~ '{a}', '[' =~ '[x[]'
"""
FAILS_ONLY_HERE = """
MATCH (a) WHERE a.tags RETURN a.n
MATCH (a {n: 1}) DETACH DELETE a RETURN properties(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN keys(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN a:P
MATCH (a:P) DETACH DELETE a WITH a AS b RETURN b {.name}
MATCH (a)-[r]->(b)-[r]->(c) RETURN a
RETURN reduce(l = [], x IN range(1, 100) | [l])
"""
OTHER_CODE = """
CREATE CONSTRAINT FOR (n:P) REQUIRE n.n IS UNIQUE
RETURN 1 + true
RETURN 'a' * 2
RETURN NOT 1
RETURN -'a'
RETURN 'a'[0]
RETURN toUpper($one)
MATCH (a) SET a:$($one)
RETURN $a - 1
RETURN [1]['a']
RETURN '5' - 1
MATCH (a) WHERE count(*) > 1 RETURN a
RETURN substring('abc', 1, -1)
RETURN date({year: '2024'})
RETURN duration({day: 1})
RETURN date({year: 2023, hour: 1})
RETURN range(0, 9223372036854775807)
UNWIND [1] AS x RETURN percentileDisc(x, 1.5)
"""
OTHER_RESULT = """
SHOW INDEXES YIELD name, type, owningConstraint
CREATE INDEX i IF NOT EXISTS FOR (n:P) ON (n.n)
MATCH ()-[r {w: 1}]->() DELETE r RETURN r, type(r)
MATCH (a {n: 1}) RETURN keys(a) AS k
RETURN duration('P1M') / 7
CALL dbms.components()
MATCH (a {name: $a}) WITH elementId(a) AS e MATCH (b) WHERE elementId(b) = e RETURN b.name, e = toString(id(b))
"""
STATEMENTS = {
    statement: kind
    for kind, statements in {
        "accepted only here": ACCEPTED_ONLY_HERE,
        "fails only here": FAILS_ONLY_HERE,
        "other code": OTHER_CODE,
        "other result": OTHER_RESULT,
    }.items()
    for statement in statements.strip().splitlines()
}

OPERANDS_ACCEPTED_ONLY_HERE = {
    **dict.fromkeys(("time(a)", "localtime(a)", "duration(a)"), "an empty map; a duration as its own source"),
    **dict.fromkeys(("datetime(a)", "localdatetime(a)"), "a date"),
    "-a": "a duration",
    "a / b": "a float divided by the integer 0",
    "a || b": "null with a value of any type",
    **dict.fromkeys(
        ("substring(a, b)", "round(a, b)", "[1, 2, 3][a..b]"), "an integer beyond 32 bits; negative places"
    ),
    "duration.inDays(a, b)": "two times",
}
OPERANDS_THAT_FAIL_ONLY_HERE = {
    "abs(a)": "the lowest integer, which Neo4j returns as it is",
    "COLLECT { UNWIND [a, b] AS x RETURN sum(x) }": "an overflow, for which Neo4j returns a float",
    **dict.fromkeys(("time(a)", "localtime(a)"), "an hour of one digit"),
    "left(a, b)": "a negative length of an empty string",
}
"""Besides these, Tenfold raises TypeError for some operands that Neo4j converts, such as a list as a condition."""
OPERANDS_WITH_OTHER_RESULTS = {
    ("round(a)", "{a: 1e+19}"): "Neo4j stops at the highest integer",
    ("COLLECT { UNWIND [a, b] AS x RETURN max(x) }", "{a: -0.0, b: 0.0}"): "the two zeros are equal here",
}
