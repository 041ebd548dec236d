"""Cypher queries on a small graph, with their answers and errors."""

from tenfold.extensions.graph.engine.errors import Status

CHAIN = """CREATE (:P {name: 'A', n: 1, id: 'a', ok: true, tags: ['x', 'y']})-[:K {w: 1}]->
    (:P {name: 'B', n: 2, id: 'b', ok: false})-[:K {w: 2.5}]->(:P {name: 'C', n: 3, id: 'c'})"""
PARAMETERS = {
    "a": "A",
    "c": "C",
    "one": 1,
    "yes": True,
    "nothing": None,
    "list": ["q"],
    "tenth": 0.1 + 0.2,
}
PATH = "MATCH p = ({name: 'A'})-[*2]->()"
ENDS = "MATCH (a {name: $a}), (c {name: $c})"
# The formatter would spread the long cases over many lines.
# fmt: off
ANSWERS = {
    # Types
    "MATCH (a {name: $a}) RETURN a.ok, a.tags, a.n, a.missing": [[True, ["x", "y"], 1, None]],
    "RETURN '[1]', 'true', 1.0, $tenth, 9007199254740993": [["[1]", "true", 1.0, 0.1 + 0.2, 9007199254740993]],
    "CREATE (a:T {v: $yes, w: $nothing, f: $tenth}) RETURN a, a.v": [[(["T"], {"f": 0.1 + 0.2, "v": True}), True]],
    f"{ENDS} CREATE (a)-[r:R {{v: $yes}}]->(c) RETURN type(r), r": [["R", ("R", {"v": True})]],
    "UNWIND [1 + 1] AS v CREATE (a:T {v: v}) RETURN a.v": [[2]],
    "CREATE (a:T) SET a = $map RETURN a": [[(["T"], {"k": 1})]],
    "CREATE (from:Straße {größe: 1}) RETURN from.größe, labels(from)": [[1, ["Straße"]]],
    "CREATE (o:Order {end: 1, desc: 2})-[r:CONTAINS]->(:Set)-[:IN]->(:Index) RETURN o.end AS end, o.desc, type(r)":
        [[1, 2, "CONTAINS"]],
    "RETURN {x: CASE WHEN true THEN 1 END, y: CASE WHEN true THEN 2 END}": [[{"x": 1, "y": 2}]],
    "CREATE (b:T), (a:U) RETURN *": [[(["U"], {}), (["T"], {})]],
    "UNWIND [1] AS n MATCH (a {n: n}) DETACH DELETE a RETURN 'gone', 42 AS x": [["gone", 42]],
    "MATCH (a {name: $a}) MATCH (a)-[r:K*1..2]->(b) DETACH DELETE b RETURN count(*)": [[2]],
    "UNWIND ['T08:10', 'T08:30'] AS t RETURN '2024-01-10' + t <= '2024-01-10T08:15'": [[True], [False]],
    "WITH randomUUID() AS u CREATE (a {id: u}) RETURN a.id = u": [[True]],
    "UNWIND [[1], [1.0], [true]] AS l RETURN DISTINCT l": [[[1]], [[True]]],
    "RETURN toString(sqrt(-1)), toString(-1 / 0.0), toString(1e7)": [["NaN", "-Infinity", "1.0E7"]],
    "UNWIND [1.0] AS f RETURN range(0, f), round(1.25, f)": [[[0, 1], 1.3]],
    "MATCH (a) WHERE exists((a)-[r]->(b {n: 3})) SET a += $nothing, a:A RETURN labels(a)": [[["P", "A"]]],
    "MATCH (a)-->(b) WITH DISTINCT b AS a, a.n AS n WHERE a.n = 2 RETURN n": [[1]],
    "MATCH (a)-->(b) WITH b AS a, a.n AS n, count(*) AS c WHERE a.n + 0 = 2 RETURN n": [[1]],
    "MATCH (a:P) RETURN DISTINCT a.n AS a ORDER BY a.n DESC LIMIT 1": [[3]],
    "MATCH (a:P) WITH a {m: -a.n} RETURN a {k: a.m} ORDER BY a.k LIMIT 1": [[{"k": -3}]],
    "MATCH (a:P) WHERE $nothing IS NULL OR a.n = $nothing RETURN count(a)": [[3]],
    "UNWIND range(1, 200) AS i MERGE (r:R {k: toInteger(rand() * 20)}) RETURN count(DISTINCT r) <= 20": [[True]],
    "WITH 1 AS x MERGE (:R {k: rand()}) RETURN *": [[1]],
    "MATCH (case:P) WITH case WHERE case.n = 1 RETURN case {.n}": [[{"n": 1}]],
    # Temporal values
    "RETURN toString(date('2024-01-31') + duration('P1M')), date('2021-W01-1').day": [["2024-02-29", 4]],
    "UNWIND ['P1D', 'PT24H'] AS d RETURN (datetime('2024-03-30T12:00[Europe/Paris]') + duration(d)).hour": [[12], [13]],
    "RETURN datetime('2024-01-01T09:00+02:00') < datetime('2024-01-01T08:00Z'), date() < datetime()": [[True, None]],
    "RETURN toString(duration.between(date('1984-10-11'), localdatetime('1985-11-12T06:00')))": [["P1Y1M1DT6H"]],
    "RETURN toString(datetime.truncate('week', datetime({epochMillis: 1700000000000})))": [["2023-11-13T00:00:00Z"]],
    "RETURN toString(time({hour: 12, timezone: '+02:05:59'})), datetime() = datetime()": [["12:00:00+02:05:59", True]],
    # Subqueries, procedures and paths
    "MATCH (a:P) CALL (a) { MATCH (a)-[*]->(b) WITH count(b) AS c RETURN c + a.n AS s } RETURN s": [[3], [3], [3]],
    "MATCH (a:P) OPTIONAL CALL { WITH a MATCH (a)-->(b) RETURN b } RETURN b.n": [[2], [3], [None]],
    "UNWIND [1, 2] AS x CALL { MATCH (a:P) CREATE (:P) } RETURN COUNT { (:P) }": [[12], [12]],
    "CALL { RETURN 1 AS x UNION RETURN 1.0 AS x UNION RETURN 2 AS x } RETURN sum(x)": [[3]],
    "CALL db.labels() YIELD label AS l WHERE l <> 'Q' RETURN l": [["P"]],
    "CALL dbms.components()": [["Neo4j Kernel", ["5.26.0"], "community"]],
    "UNWIND [1, 2] AS x MERGE p = (:T)-[:R]->(:U)<-[:S]-(:T) RETURN count(DISTINCT p), COUNT { (:T) }": [[1, 2]],
    f"{ENDS} RETURN shortestPath((c)-[*]-(a))": [[["C", "B", "A"]]],
    "MATCH (a:P&!Q)-[r:K WHERE r.w < 2]->{1,2}(b) RETURN [x IN [a, b] WHERE x:P|Q | x.n]": [[[1, 2]]],
    "MATCH (a:P) FOREACH (x IN CASE WHEN a.ok THEN 1 END | SET a:`Order`) RETURN a:Order": [[True], [False], [False]],
    "MATCH (a {n: 3})-->() WHERE 1 / (a.n - 3) = 1 RETURN a": [],
    "MATCH (a:P) WITH a LIMIT 1 WITH a WHERE a.n = 2 RETURN a": [],
    "MATCH (a)-->(b) WITH b AS a WHERE a.n = 3 RETURN a.n": [[3]],
    # Aggregation
    "UNWIND [1, 2, 3] AS x RETURN stDev(1700000000000 + x)": [[1.0]],
    "UNWIND range(1, 10002) AS x RETURN x ORDER BY x % 2, x DESC SKIP 1 LIMIT 2": [[10000], [9998]],
    "MATCH (a:P) RETURN min(a.name), max(a.name), max(DISTINCT a.n), avg(a.n), count(a.ok)": [["A", "C", 3, 2.0, 2]],
    "MATCH (a:Z) RETURN sum(a.n), count(a), collect(a), min(a.n)": [[0, 0, [], None]],
    "MATCH (a:P)-[r]->() RETURN a.name, sum(r.w) ORDER BY sum(r.w) DESC": [["B", 2.5], ["A", 1]],
    "MATCH (a:P) RETURN sum(a.n) / count(a), sum(a.n) % 4": [[2, 2]],
    "MATCH (a:P) WITH a ORDER BY a.n DESC LIMIT 2 WHERE a.n < 3 RETURN a.name": [["B"]],
    "MATCH (a:P) SET a.z = 1 RETURN count(a) + 1, size(collect(a)), sum(a.z)": [[4, 3, 3]],
    "MATCH (a:Z) SET a.z = 1 RETURN count(a)": [[0]],
    "UNWIND [30, 10, null, 20] AS x WITH percentileDisc(x, 0.5) AS m RETURN m, m / 3": [[20, 6]],
    "UNWIND [9007199254740993, 0.5] AS x RETURN percentileDisc(x, 1), percentileDisc(x, 0)": [[9007199254740993, 0.5]],
    "MATCH (a:P) RETURN a.n % 2 AS k, percentileDisc(a.n, $tenth) + 1 ORDER BY k": [[0, 3], [1, 2]],
    "MATCH (a:Z) RETURN percentileDisc(a.n, 0.5)": [[None]],
    # Arithmetic and strings
    "RETURN 5.5 % 2, -7 % 3, 1 + 2 * 7 % 4 % 3, 10 - 7 % 4, 7 / (1 + 1), -7 / 2": [[1.5, -1, 3, 7, 3, -3]],
    "RETURN round(-2.5), round(2.5), round(2.675, 2), 1 / null": [[-2.0, 3.0, 2.68, None]],
    "RETURN toUpper('é'), toLower('É'), reverse('é😀'), trim(' a\\t'), reverse([1, true])":
        [["É", "é", "😀é", "a", [True, 1]]],
    r"RETURN 'ab' =~ 'a', 'a1' =~ '\\w\\d', 'Ab' =~ '(?i)ab'": [[False, True, True]],
    "WITH '[a] b' AS s WHERE s STARTS WITH '[a' AND NOT s CONTAINS 'b' + 'x' RETURN s ENDS WITH 'b', 1 CONTAINS 'a'":
        [[True, None]],
    # MATCH
    "MATCH (a:P) MATCH (a:Q) RETURN count(*)": [[0]],
    "MATCH (a:P)-->(b), (a:Q) RETURN count(*)": [[0]],
    "MATCH (a:P) WHERE (a)-->({name: $c}) RETURN a.name": [["B"]],
    "MATCH (a:P) WHERE NOT (a)-[:K {w: $one}]->() RETURN a.name ORDER BY a.name": [["B"], ["C"]],
    "MATCH (a:P) WHERE exists((a)-->({name: 'C'})) AND EXISTS { (a)<-[{w: 1}]-() } RETURN a.name": [["B"]],
    "MATCH (a {name: $a})-[:K*1..2]->(b) RETURN b.name ORDER BY b.name": [["B"], ["C"]],
    "MATCH (a {name: $a}) WITH elementId(a) AS e MATCH (b) WHERE elementId(b) = e RETURN b.name, e = toString(id(b))":
        [["A", True]],
    "MATCH (a {name: $c}) WITH a RETURN labels(a), size(keys(a)), properties(a).n, keys($map)": [[["P"], 3, 3, ["k"]]],
    # dynamic labels
    "MATCH (a {n: 1}) SET a:$($a):$($labels) REMOVE a:$($b) RETURN size(labels(a)), a:P&A&L&M": [[4, True]],
    "CREATE (a:$($labels))-[:$($a)]->(:$($b)) WITH a MATCH (:$($labels))-[r:$($a)]->(b) RETURN type(r), labels(b)":
        [["A", ["B"]]],
    "MATCH (a {n: 1}) SET a:$($no_labels) MERGE (a)-[r:$($a)]->(a) RETURN labels(a), type(r)": [[["P"], "A"]],
    # options at their defaults
    "CYPHER 5 planner=cost runtime=slotted replan=default MATCH (a:P) RETURN count(a)": [[3]],
    "MATCH p = ALL PATHS (a {n: 1})-->+(b) RETURN count(p)": [[2]],
    "CALL { CREATE () } IN TRANSACTIONS OF 1000 ROWS ON ERROR FAIL RETURN 1": [[1]],
    "CREATE INDEX FOR (n:P) ON (n.n) OPTIONS {indexProvider: 'range-1.0', indexConfig: {}}": [],
    "CREATE TEXT INDEX FOR (n:P) ON (n.name) OPTIONS {indexProvider: 'text-2.0'}": [],
    "CREATE CONSTRAINT FOR (n:P) REQUIRE n.n IS UNIQUE OPTIONS {}": [],
    # OPTIONAL MATCH
    "OPTIONAL MATCH (a:P {name: $c}) RETURN a.name": [["C"]],
    "OPTIONAL MATCH (a:P {name: 'Z'}) RETURN a": [[None]],
    "MATCH (a:P) OPTIONAL MATCH (a)-->(b {name: $c}) RETURN a.name, b.name ORDER BY a.name":
        [["A", None], ["B", "C"], ["C", None]],
    "MATCH (a:P) OPTIONAL MATCH (a)-[r]->(b) WHERE r.w = 1 RETURN b.name, r.w, type(r) ORDER BY a.name":
        [["B", 1, "K"], [None, None, None], [None, None, None]],
    "MATCH (a {name: $a}) OPTIONAL MATCH (a)-[*1..2]->(b {name: $c}) RETURN b.name, b <> a, id(b) - id(a)":
        [["C", True, 2]],
    "MATCH (a:P) OPTIONAL MATCH (a)-->(b:P) OPTIONAL MATCH (b)-->(c:P) RETURN count(a), count(b), collect(c.name)":
        [[3, 2, ["C"]]],
    "MATCH (a:P) OPTIONAL MATCH (a)-[r:K {w: 1}]->(b) DELETE r RETURN count(b)": [[1]],
    "MATCH (a:P) OPTIONAL MATCH (a)-->(b) OPTIONAL MATCH (b)-->(c:P) RETURN b.name, c.name ORDER BY a.name":
        [["B", "C"], ["C", None], [None, None]],
    # Nodes in lists
    f"{PATH} RETURN [n IN nodes(p) | [n.id, labels(n), n:P, id(n) > 0]][0], [r IN relationships(p) | keys(r)]":
        [[["a", ["P"], True, True], [["w"], ["w"]]]],
    f"{PATH} UNWIND nodes(p) AS n RETURN n.name": [["A"], ["B"], ["C"]],
    f"{PATH} UNWIND relationships(p) AS r RETURN r.w, type(r)": [[1, "K"], [2.5, "K"]],
    f"{PATH} RETURN last(nodes(p)).name, nodes(p)[1].id": [["C", "b"]],
    "MATCH p = (a {name: 'A'})-[*2]->() RETURN [n IN nodes(p) WHERE n <> a | n.name]": [[["B", "C"]]],
    "MATCH (a {name: $a}) WITH collect(a) AS l WITH head(l) AS n MATCH (n)-->(m) RETURN n.name, m.name": [["A", "B"]],
    "MATCH (a {name: $a}) WITH collect(a) AS l UNWIND l AS n RETURN n.name, labels(n), n:P": [["A", ["P"], True]],
    "MATCH (a:P) WITH collect(a) AS l UNWIND l AS n SET n.z = n.n RETURN sum(n.z)": [[6]],
    "WITH {properties: 1, id: 2} AS m RETURN m.properties, m.id": [[1, 2]],
    # Shortest paths
    "MATCH p = shortestPath((a {name: $a})-[:K*]-(c {name: $c})) RETURN p, length(p)": [[["A", "B", "C"], 2]],
    f"{ENDS}, p = shortestPath((c)<-[*..5]-(a)) RETURN [n IN nodes(p) | n.name]": [[["C", "B", "A"]]],
    f"{ENDS} MATCH p = shortestPath((c)-[*]->(a)) RETURN p": [],
    f"{ENDS} MATCH p = shortestPath((a)-[*..1]-(c)) RETURN p": [],
    f"{ENDS} MATCH p = allShortestPaths((a)-[:Z*]-(c)) RETURN p": [],
    f"{ENDS} OPTIONAL MATCH p = shortestPath((c)-[*]->(a)) RETURN a.name, p": [["A", None]],
    f"{ENDS} OPTIONAL MATCH p = shortestPath((a)-[*]->(c)) RETURN length(p)": [[2]],
    "MATCH p = shortestPath(({name: $a})-[*0..]->(b:P)) WHERE b.n < 3 RETURN length(p) ORDER BY length(p)": [[0], [1]],
    # MERGE
    "MERGE (a:P {name: $a}) ON CREATE SET a.n = 0 ON MATCH SET a.n = a.n + 1 RETURN a.n, labels(a)": [[2, ["P"]]],
    "CREATE (a) WITH a UNWIND [{y: 1}, {y: 2}] AS r SET a += r CREATE (b {v: a.y}) RETURN b.v": [[2], [2]],
    "CREATE (a) WITH a UNWIND [{y: 1}, {y: 2}] AS r SET a += r MERGE (b {y: 2}) RETURN a = b": [[True], [True]],
    "RETURN round(4503599627370497.0), round(0.49999999999999994), round(-2.5)": [[4503599627370497.0, 0.0, -2.0]],
    "UNWIND $rows AS row MERGE (a:P {name: row.name}) SET a += row.more RETURN a.n, a.k": [[1, 5], [None, 6]],
    f"{ENDS} MERGE (a)-[r:K]->(c) MERGE (a)-[s:K]->(c) RETURN r = s": [[True]],
    # Grouping and sorting
    "UNWIND [1, 1.0, true, 1, [1], [1]] AS x RETURN collect(DISTINCT x)": [[[1, True, [1]]]],
    "MATCH (a)-->(b) RETURN a.name AS a, b.name AS b, count(*) ORDER BY a": [["A", "B", 1], ["B", "C", 1]],
    "MATCH (a:P) RETURN -a.n AS id ORDER BY id": [[-3], [-2], [-1]],
    "MATCH (a:P) WITH a.n AS n ORDER BY n DESC RETURN collect(n)": [[[3, 2, 1]]],
    "MATCH (a:P) WITH a.n AS n ORDER BY n DESC LIMIT 2 RETURN n ORDER BY n": [[2], [3]],
    "MATCH (a:P) WITH count(*) AS c WHERE NOT $yes RETURN c": [],
    "MATCH (a:P) RETURN coalesce(a.ok, false) AS ok, count(*) ORDER BY ok": [[False, 2], [True, 1]],
    "UNWIND ['10', '9', '[1]'] AS s RETURN min(s), max(s)": [["10", "[1]"]],
    "UNWIND [1, 2] AS x WITH {k: x} AS m RETURN sum(m.k)": [[3]],
    "MATCH (a:P) WITH a ORDER BY a.n LIMIT 1 RETURN a.tags, a.ok": [[["x", "y"], True]],
    # Functions
    "RETURN split('a,,b', ','), split('ab', ''), right('ab', 0), ceil(1.2), size('[1,'), head([true])":
        [[["a", "", "b"], ["a", "b"], "", 2.0, 3, True]],
    "MATCH (a {name: $c}) RETURN [x IN a.tags | x], [x IN [y IN tail(a.tags) | y] | x]": [[None, None]],
    "WITH {properties: {a: 1}, a: 2} AS m RETURN m.a": [[2]],
    "UNWIND [1.0, true, '2', 3] AS v MATCH (a:P {n: v}) RETURN a.name": [["A"], ["C"]],
    # Reading after a write
    "MATCH (a:Z) SET a.z = 1 WITH count(a) AS c RETURN c + 1": [[1]],
    "MATCH (a:Z) SET a.z = 1 RETURN sum(a.z)": [[0]],
    "MATCH (a:P) SET a.z = 1 WITH a ORDER BY a.n DESC LIMIT 1 RETURN a.name": [["C"]],
    "MATCH (a:P) SET a.z = 1 WITH DISTINCT a.z AS z RETURN z, true": [[1, True]],
    "MATCH (a:P) SET a.z = 1 WITH a WHERE a.n > 1 WITH count(a) AS c RETURN c": [[2]],
    "MATCH (a:P) SET a.z = 1 WITH a MATCH (b {z: 1}) RETURN count(*)": [[9]],
    "MATCH ()-[r]->() SET r.z = 1 WITH r WHERE r.w = 1 DELETE r WITH type(r) AS t MATCH ()-[s]->() RETURN t, s.w":
        [["K", 2.5]],
    "WITH '[1]' AS s CREATE () RETURN s": [["[1]"]],
    "MATCH (a {name: $a}) SET a.x = coalesce(a.ok, false), a.y = size([(a)--(b) | b]) RETURN a.x, a.y": [[True, 1]],
    "MATCH (a {name: $a}) CREATE (b) SET b = {x: NOT a.ok, y: [t IN a.tags | t + '!']} RETURN b.x, b.y":
        [[False, ["x!", "y!"]]],
    # Strings that look like other types
    "UNWIND $texts AS s WITH s ORDER BY s RETURN collect(s)": [[["10:00", "9:00", "[1]", "[a] b", "a", "true", "{}"]]],
    "WITH '[1]' AS s RETURN s + 'x', s < 'a', size(s), left(s, 1), coalesce(s, 'x'), s =~ '.1]', '\\u005b1]' = s":
        [["[1]x", True, 3, "[", "[1]", True, True]],
    "UNWIND $texts AS s MERGE (a:T {s: s}) SET a.t = s RETURN count(a), min(a.t), max(a.s)": [[7, "10:00", "{}"]],
    "WITH {`[k]`: 1} AS m RETURN m['[k]'], keys(m), toString(true) = 'true', toBoolean('true')":
        [[1, ["[k]"], True, True]],
    "MATCH (a {name: $a}) WITH a.tags AS t, count(*) AS c RETURN size(t), t + 'z'": [[2, ["x", "y", "z"]]],
    "CREATE (a {s: '10'}) WITH a.s AS s CREATE () WITH s UNWIND [s] AS t RETURN DISTINCT t, count(*)": [["10", 1]],
    # Expressions
    "WITH 1 AS x RETURN coalesce(x IS NULL, false), CASE WHEN x = 1 THEN x > 0 END": [[False, True]],
    "RETURN 2 * CASE WHEN $yes THEN 3 END - -$one, -2 ^ 2, 'a' + 1e20, toInteger('-1.9'), 1e19 + 1":
        [[7, 4.0, "a1.0E20", -1, 1e19]],
    "MATCH (a {name: $c}) RETURN none(t IN a.tags WHERE t = 'x'), a.tags[1..], [isEmpty('')]": [[None, None, [True]]],
    "WITH {a: 1, b: [2]} AS m, {b: [2.0], a: 1} AS n, [null] AS l RETURN m = n, l <> l": [[True, None]],
    "MATCH p = (n {name: $a})-->() RETURN [n IN nodes(p) | n.name], n.name": [[["A", "B"], "A"]],
    f"{PATH} WITH p WITH collect(p) AS l RETURN l, length(l[0])": [[[["A", "B", "C"]], 2]],
    "MATCH p = (a {name: $a})-[*2]->() SET a.z = 1 RETURN p": [[["A", "B", "C"]]],
    "WITH $map.k AS k UNWIND [x IN [1, 2] WHERE x > k] AS y RETURN 2, count(y)": [[2, 1]],
    # WITH, DISTINCT, SKIP and LIMIT
    "MATCH (a:P) RETURN a.n ORDER BY a.n SKIP $one * 1 LIMIT toInteger(1.5)": [[2]],
    "MATCH (a:P) WITH a.n AS n WITH n + 1 AS n WHERE n > 3 RETURN n": [[4]],
    "MATCH (a:P) WITH a.name AS name, a.n > 1 AS big WHERE big = true AND a.n < 3 RETURN *": [[True, "B"]],
    "MATCH (a:P) WITH a WHERE a.n = 2 AND a.id = 'b' AND a.ok = false AND a.name = 'B' AND a.n = $one + 1 RETURN a.n":
        [[2]],
    "MATCH (a:P) WITH a ORDER BY a.n * a.n - a.n * 4 LIMIT 1 RETURN a.name": [["B"]],
    "MATCH (a:P) RETURN DISTINCT CASE WHEN a.ok THEN a.n ELSE 1 END": [[1]],
    "MATCH (a {name: $a}) RETURN a.n AS n UNION RETURN 1 AS n": [[1]],
    "OPTIONAL MATCH (a:Z) WITH a MATCH (a) RETURN count(*)": [[0]],
    # Patterns in expressions
    "MATCH (a {name: $a}), (b:P) WITH a, b WHERE a <> b AND NOT (a)-[:K]-(b) RETURN b.name": [["C"]],
    "MATCH (a:P) WITH a, count(*) AS c WHERE c > 0 AND NOT (a)-->() RETURN a.name": [["C"]],
    "MATCH (a:P) WHERE (a)-[:Y|Z]->() OR (a)-->()<--() RETURN a": [],
    "MATCH (a {name: $a}) RETURN [(a)-[:Y|Z]->(b) | b], [(a)-[*2]->(b {name: $c}) | b.n]": [[[], [3]]],
    "MATCH (a:P) WHERE EXISTS { MATCH (a)-->(b) MATCH (b:Z) } RETURN a": [],
    "MATCH (b:P) WITH collect(b) AS l MATCH (a:P) WHERE none(b IN l WHERE (a)-->(b)) RETURN a.name": [["C"]],
    # Written values
    "MATCH (a {name: $a}) SET a += {x: $yes, y: $list, n: a.n + $one} RETURN a.x, a.y, a.n": [[True, ["q"], 2]],
    "MERGE (a:T) ON CREATE SET a = {x: $a} RETURN a": [[(["T"], {"x": "A"})]],
    "UNWIND [2, 3] AS x MATCH (a {name: $a}) SET a.n = a.n + x RETURN DISTINCT a.n": [[6]],
    "MATCH (a {name: $a}) SET a.ok = NOT a.ok, a.id = a.id STARTS WITH 'a' RETURN a.ok, a.id": [[False, True]],
    f"{ENDS} MERGE (a)-[r:R {{v: a.name + c.name}}]->(c) RETURN r.v": [["AC"]],
    "MATCH (a:P) WITH collect(a) AS l FOREACH (a IN l | CREATE (:T {n: a.n})) WITH l MATCH (t:T) RETURN sum(t.n)":
        [[6]],
    # Equal lists and maps
    "RETURN [1] IN [[1.0]], [1] IN [[2], null], [true] IN [[1]], [{a: 1, b: 2}] IN [[{b: 2, a: 1}]]":
        [[True, None, False, True]],
    "UNWIND [1, 2, null] AS x WITH x, [true, 2.0] AS l, [] AS e RETURN x IN l, x IN e":
        [[False, False], [True, False], [None, False]],
    "CREATE (a {l: [1], m: [1.0]}) RETURN a.l = a.m, a.l <> [1.0], CASE a.m WHEN [1] THEN 'same' END":
        [[True, False, "same"]],
    "CREATE (a {l: [1]}) WITH a SET a.l = a.l = [1.0] RETURN a.l": [[True]],
    "CREATE ({l: [1]}) WITH 1 AS x MATCH (a {l: [1]}) RETURN a.l": [[[1]]],
    "UNWIND [{a: 1, b: 2}, {b: 2, a: 1}] AS m RETURN DISTINCT m": [[{"a": 1, "b": 2}]],
    "UNWIND [{a: 1, b: 2}, {b: 2, a: 1}] AS m RETURN m, count(*), count(DISTINCT m)": [[{"a": 1, "b": 2}, 2, 1]],
    # Booleans within comparisons
    "MATCH (a:P) WHERE toString(a.ok) = 'true' AND 'x' + isEmpty(a.tags) = 'xfalse' RETURN a.name": [["A"]],
    "MATCH (a:P) WHERE toString(a.ok) =~ 'f.*' AND 4 < size('' + a.ok) <= 5 RETURN a.name": [["B"]],
    "MATCH (a:P) WITH collect(a) AS l UNWIND l AS a MATCH (b {n: 3}) WHERE toString(a.ok) <> 'true' RETURN a.n": [[2]],
    "MATCH (a {name: $a}) RETURN CASE toString(a.ok) WHEN 'true' THEN 1 ELSE 0 END": [[1]],
    "UNWIND [1, null] AS x RETURN x + 1 > 1.5, x + 1 < 'a', x + 1 IS NULL = false, [x + 1] < [2, 0]":
        [[True, None, True, True], [None, None, False, None]],
    "MATCH (a {name: $a}) SET a.n = a.n + $one + CASE WHEN a.ok THEN 1 ELSE 0 END RETURN a.n": [[3]],
    # Where Neo4j differs from Python, and from the obvious
    r"RETURN 'c' =~ '[a-z&&[^b]]', 'x' =~ '[a-c[x-z]]', 'José' =~ '\\w+', 'É' =~ '(?i)é', '\r' =~ '.'":
        [[True, True, False, False, False]],
    r"RETURN 'é1' =~ '\\p{L}\\p{Digit}', '.' =~ '\\Q.\\E', 'aa' =~ '(?<n>a)\\k<n>', 'aB' =~ '^a(?i)b'":
        [[True, True, True, True]],
    r"RETURN '-' =~ '\\N{HYPHEN-MINUS}'": [[True]],
    "MATCH (a {n: 1}) SET a.n = a.name, a.name = a.n RETURN a.n, a.name": [["A", 1]],
    "CREATE (a {l: [1, 2.5]}) RETURN a.l": [[[1.0, 2.5]]],
    "MATCH (a IS P) WHERE a IS P AND any(x IN a.name WHERE x = 'A') AND 1 IN a.n RETURN count(ALL a)": [[1]],
    "RETURN {a: 1} < {a: 2}, [NaN] < [1], -Infinity < 0, ceil(-0.5), -(0.0), trim(' \\u00a0')":
        [[True, None, True, -0.0, 0.0, "\xa0"]],
    "RETURN toInteger(1e19), toInteger(' 1'), toFloat('1f')": [[2**63 - 1, None, 1.0]],
    "UNWIND [1, 2, 3] AS x RETURN percentileCont(x, 0.5), stDev(null)": [[2, None]],
    # Neo4j rejects these, but 0.4.0 answered them correctly
    "MATCH p = shortestPath((a:P)-[*]-(b:P)) RETURN count(p)": [[6]],
    "WITH 1 AS x RETURN COLLECT { WITH 2 AS x WITH x RETURN x } AS l, x": [[[2], 1]],
    "WITH 1 AS x CALL (x) { WITH 2 AS x RETURN x AS y } RETURN x, y": [[1, 2]],
    "MATCH (a) CALL { WITH a WHERE a.n = 1 RETURN a.n AS n } RETURN n": [[1]],
    "RETURN 'aa' =~ '(?P<n>a)(?P=n)', 'aa' =~ 'a{,2}', '{a}' =~ '{a}', '[' =~ '[x[]'": [[True, True, True, True]],
    # The order of writes
    "MATCH (a:P) CREATE (:T) MERGE (t:T) RETURN count(*)": [[9]],
    "MATCH (a)-->(b {name: $c}) SET a.z = b.n DETACH DELETE b RETURN a.z": [[3]],
    "MATCH ()-[r]->(b) DELETE r DELETE b WITH count(*) AS c MATCH (a) RETURN a.name": [["A"]],
    "MATCH (a) OPTIONAL MATCH (a)-[r]-() DELETE a, r WITH count(*) AS c MATCH (a) RETURN count(a)": [[0]],
    "MATCH (a:P) WITH a ORDER BY a.n WITH collect(a) AS l FOREACH (a IN tail(l) | DETACH DELETE a) RETURN head(l).name":
        [["A"]],
}
ERRORS = {
    "CALL apoc.help('x')": Status.PROCEDURE_NOT_FOUND,
    "MATCH (a) SET a:$($one)": Status.TYPE_ERROR,
    "MATCH (a) SET a:$($missing)": Status.PARAMETER_MISSING,
    "RETURN pageRank()": Status.SYNTAX_ERROR,
    "MATCH (a:Z) CALL { RETURN a.n AS n } RETURN n": Status.SYNTAX_ERROR,
    "CALL { CREATE () } IN TRANSACTIONS OF 0 ROWS": Status.SYNTAX_ERROR,
    "CALL { CREATE () } IN TRANSACTIONS OF $size ROWS": Status.PARAMETER_MISSING,
    "CREATE CONSTRAINT FOR (n:D) REQUIRE n.a IS RELATIONSHIP KEY": Status.SYNTAX_ERROR,
    "CREATE TEXT INDEX FOR (n:D) ON (n.a, n.b)": Status.SYNTAX_ERROR,
    "RETURN EXISTS { CREATE () }": Status.SYNTAX_ERROR,
    "RETURN date('2023-02-29')": Status.SYNTAX_ERROR,
    "RETURN date({year: 2023, hour: 1})": Status.ARGUMENT_ERROR,
    "RETURN datetime({timezone: '../zones'})": Status.SYNTAX_ERROR,
    "RETURN range(0, 9223372036854775807)": Status.LIMIT_EXCEEDED,
    "RETURN reduce(l = [], x IN range(1, 100) | [l])": Status.LIMIT_EXCEEDED,
    "MATCH (a)-->() WHERE 1 / (a.n - 1) = 1 RETURN a": Status.ARITHMETIC_ERROR,
    "RETURN sum(DISTINCT)": Status.SYNTAX_ERROR,
    "RETURN 1 / 0": Status.ARITHMETIC_ERROR,
    "MATCH (a:P) SET a.n = a.n % (a.n - 3)": Status.ARITHMETIC_ERROR,
    "RETURN $absent": Status.PARAMETER_MISSING,
    "MERGE (a:P {name: $nothing})": Status.SEMANTIC_ERROR,
    "UNWIND $rows AS row MERGE (a:P {name: row.absent})": Status.SEMANTIC_ERROR,
    "CREATE (:T {v: $map})": Status.TYPE_ERROR,
    "MATCH (a {name: $a}) DELETE a": Status.CONSTRAINT_FAILED,
    "MATCH (a RETURN a": Status.SYNTAX_ERROR,
    "MATCH (a) RETURN b": Status.SYNTAX_ERROR,
    "RETURN 'a' =~ '('": Status.SEMANTIC_ERROR,
    "MATCH (a:P) WITH a DETACH DELETE a RETURN a.name": Status.ENTITY_NOT_FOUND,
    "MATCH (a)-->(b) RETURN a {.name, friends: collect(b.name)}": Status.SYNTAX_ERROR,
    "RETURN 9223372036854775807 + 1 > 0": Status.ARITHMETIC_ERROR,
    "MATCH (a:P) WHERE a.n * 9223372036854775807 > 0 RETURN a.name": Status.ARITHMETIC_ERROR,
    "CREATE ({v: -9223372036854775807 - 2})": Status.ARITHMETIC_ERROR,
    "RETURN toInteger('9223372036854775808')": Status.TYPE_ERROR,
    "CREATE (a)-[:R]->()-[:R]->(a) WITH a MATCH p = shortestPath((a)-[*]-(a)) RETURN p": Status.EXECUTION_FAILED,
    r"RETURN 'a' =~ '\\x{110000}'": Status.SEMANTIC_ERROR,
    "OPTIONAL MATCH (a:Z) CREATE (a)-[:R]->()": Status.ARGUMENT_ERROR,
    "RETURN 1 LIMIT -$one": Status.ARGUMENT_ERROR,
    "RETURN date().hour": Status.TYPE_ERROR,
    "DROP CONSTRAINT absent": Status.CONSTRAINT_DROP_FAILED,
    "UNWIND [1] AS x RETURN percentileDisc(x, 1.5)": Status.ARGUMENT_ERROR,
    "MATCH (a:P) RETURN percentileDisc(a.name, 0.5)": Status.TYPE_ERROR,
    "RETURN '5' - 1": Status.TYPE_ERROR,
    "MATCH (a:P) RETURN sum(a.name)": Status.TYPE_ERROR,
    "MATCH (a:P) DETACH DELETE a WITH a AS b RETURN b.name": Status.ENTITY_NOT_FOUND,
    "MATCH (a:P) DETACH DELETE a WITH a AS b RETURN b {.name}": Status.ENTITY_NOT_FOUND,
    "MATCH (a:P) WITH a, [a] AS l DETACH DELETE a RETURN l[0]['name']": Status.ENTITY_NOT_FOUND,
    "MATCH (a:P) WITH a, [a] AS l DETACH DELETE a RETURN [b IN l | labels(b)]": Status.ENTITY_NOT_FOUND,
    "MATCH (a)-[r]->() DELETE r SET a.w = r.w": Status.ENTITY_NOT_FOUND,
    "MATCH (a:P) DETACH DELETE a CREATE (b:T {name: a.name})": Status.ENTITY_NOT_FOUND,
    "MATCH (a {name: $c}) DETACH DELETE a CREATE (b:T {name: 'new'}) RETURN a.name": Status.ENTITY_NOT_FOUND,
    "FOREACH (row IN $rows | MERGE (:P {name: row.absent}))": Status.SEMANTIC_ERROR,
}
# fmt: on
PARAMETERS |= {"labels": ["L", "M"], "no_labels": [], "b": "B"}
PARAMETERS |= {"map": {"k": 1}, "texts": ["{}", "true", "[a] b", "[1]", "9:00", "10:00", "a"]}
PARAMETERS |= {"rows": [{"name": "A", "more": {"k": 5}}, {"name": "Z", "more": {"k": 6}}]}
