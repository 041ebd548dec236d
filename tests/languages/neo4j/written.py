"""Cypher for the graph CHAIN of cypher_cases.py. Each line is a script, whose statements are separated by ` ;; `."""

# ruff: noqa: E501 (a script is one line)

SCRIPTS = r"""
CREATE (p:Person) SET p:Admin RETURN labels(p) ;; MATCH (p:Admin) RETURN labels(p)
MATCH (a)-[r]->() RETURN elementId(a) =~ ('4:[0-9a-f-]{36}:' + id(a)) AS node, elementId(r) =~ ('5:[0-9a-f-]{36}:' + id(r)) AS edge, split(elementId(a), ':')[1] = split(elementId(r), ':')[1] AS same
MATCH (a)-[r]->() WITH collect(elementId(r)) AS ids MATCH (n) WHERE elementId(n) IN ids RETURN count(n)
MATCH (a:P {n: 1}) SET a:Boss RETURN labels(a)[0]
MATCH p = shortestPath((a:P)-[*]-(b:P)) RETURN length(p)
MATCH (a {n: 1}) MATCH p = shortestPath((a)-[*]-(a)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) RETURN shortestPath((a)-[*]-(b))
MATCH (a {n: 1}), (b {n: 1}) MATCH p = allShortestPaths((a)-[*..3]->(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) OPTIONAL MATCH p = shortestPath((a)-[*]-(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) MATCH p = shortestPath((a)--(b)) RETURN p
MATCH (a {n: 1}), (b {n: 1}) MATCH p = shortestPath((a)-[*]-(b)) WHERE length(p) > 1 RETURN p
MATCH p = shortestPath((a:P)-[*]-(b:P)) WHERE a <> b RETURN length(p)
MATCH (a {n: 1}), (c {n: 3}) CREATE (c)-[:K]->(a) ;; MATCH (a:P), (b:P) MATCH p = shortestPath((a)-[*]->(b)) RETURN p
MATCH p = shortestPath((a:P)-[*0..]-(b:P)) RETURN length(p)
MATCH p = shortestPath((a {n: 1})-[* {w: 1}]-(b {n: 2})) RETURN length(p)
WITH 1 AS x RETURN EXISTS { WITH 2 AS x RETURN x } AS r
WITH 1 AS x RETURN COUNT { WITH 2 AS x RETURN x } AS r
WITH 1 AS x RETURN COLLECT { WITH 2 AS x MATCH (a) RETURN a.n } AS r
WITH 1 AS x RETURN COLLECT { RETURN 2 AS x } AS r
MATCH (a) RETURN COLLECT { RETURN a {.n} } AS r
MATCH (a {n: 1}) SET a.n = a.name, a.name = a.n RETURN a
WITH 1 AS x RETURN COLLECT { WITH x AS x RETURN x } AS r
WITH 1 AS x RETURN COLLECT { UNWIND [2] AS x RETURN x } AS r
WITH 1 AS x CALL (x) { WITH 2 AS x RETURN x AS y } RETURN y
WITH 1 AS x CALL { WITH x WITH 2 AS x RETURN x AS y } RETURN y
MATCH (a) CALL { WITH a WHERE a.n = 1 RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a ORDER BY a.n RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a LIMIT 1 RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH DISTINCT a RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a AS b RETURN b.n AS n } RETURN n
MATCH (a) CALL { WITH a, 1 AS one RETURN one } RETURN one
MATCH (a) CALL { WITH 1 AS one WHERE one = 1 RETURN one } RETURN one
MATCH (a) CALL { WITH * RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a WITH a WHERE a.n = 1 RETURN a.n AS n } RETURN n
MATCH (a) CALL { WITH a RETURN a.n } RETURN 1
MATCH (a) CALL { WITH a RETURN a } RETURN 1
MATCH (a) RETURN count(ALL a.n), sum(ALL a.n)
WITH [1] AS all RETURN size(all), count(all), all(x IN all WHERE x = 1)
MATCH (a) RETURN ALL a.n
MATCH (a) WHERE any(x IN a.name WHERE x = 'A') RETURN a.n
MATCH (a) WHERE 'A' IN a.name RETURN a.n
MATCH (a) WHERE a.tags RETURN a.n
MATCH (a) WHERE a.n RETURN a.n
CREATE INDEX i FOR (n:P) ON (n.n) ;; CALL db.awaitIndexes() ;; SHOW INDEXES YIELD name, state, type, entityType, labelsOrTypes, properties, owningConstraint, populationPercent
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; SHOW CONSTRAINTS YIELD name, type, ownedIndex, propertyType ;; SHOW INDEXES YIELD name, type, owningConstraint
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; SHOW CONSTRAINTS YIELD createStatement ;; SHOW INDEXES YIELD readCount
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE (:P {n: 1.0}) ;; MERGE (:P {n: 1, x: 2}) ;; MATCH (a {n: 1}) SET a.n = 2 ;; DROP INDEX c ;; DROP CONSTRAINT c
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE CONSTRAINT d FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE CONSTRAINT c FOR (n:P) REQUIRE n.id IS UNIQUE ;; CREATE CONSTRAINT FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE INDEX c FOR (n:P) ON (n.id)
CREATE INDEX i FOR (n:P) ON (n.n) ;; CREATE INDEX i FOR (n:P) ON (n.n) ;; CREATE INDEX j FOR (n:P) ON (n.n) ;; CREATE INDEX i FOR (n:P) ON (n.id) ;; CREATE INDEX i IF NOT EXISTS FOR (n:P) ON (n.id) ;; DROP INDEX i
CREATE INDEX i FOR (n:P) ON (n.n) ;; CREATE CONSTRAINT indexed FOR (n:P) REQUIRE n.n IS UNIQUE
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE INDEX constrained FOR (n:P) ON (n.n)
CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE ;; CREATE INDEX i IF NOT EXISTS FOR (n:P) ON (n.n)
CREATE (:P {n: 1}) ;; CREATE CONSTRAINT c FOR (n:P) REQUIRE n.n IS UNIQUE
CREATE CONSTRAINT c FOR ()-[r:K]-() REQUIRE r.w IS UNIQUE ;; CREATE ()-[:K {w: 1}]->() ;; SHOW CONSTRAINTS YIELD name, type, entityType
DROP INDEX absent ;; DROP CONSTRAINT absent ;; DROP INDEX absent IF EXISTS ;; DROP CONSTRAINT absent IF EXISTS
MATCH (a {n: 1}) SET a.n = 5, a.m = a.n RETURN a.m
MATCH (a {n: 1}), (b {n: 2}) SET a.n = b.n, b.n = a.n RETURN a.n, b.n
MATCH (a {n: 1}) SET a.n = 5 SET a.m = a.n RETURN a.m
MATCH (a {n: 1}) SET a.n = a.n + 1, a.n = a.n + 1 RETURN a.n
MATCH (a {n: 1}) SET a.n = 5, a:Q, a.m = a.n RETURN a.m
MATCH (a {n: 1}) SET a += {n: 5}, a.m = a.n RETURN a.m
MERGE (a:P {n: 1}) ON MATCH SET a.n = 5, a.m = a.n RETURN a.m
MATCH (a {n: 1}) SET a.n = 1, a.absent = null REMOVE a.other, a:Q SET a:P
MATCH (a {n: 1}) SET a = {} ;; MATCH (a {n: 2}) SET a = {n: 2, x: null} ;; MATCH (a {n: 3}) SET a += {n: null, x: null}
MATCH (a {n: 1}), (b {n: 2}) SET a = b ;; MATCH (a {n: 3}), ()-[r {w: 1}]->() SET a += r
MATCH (a {n: 1}) SET a += $nothing
MATCH (a {n: 1}) SET a = $nothing
MATCH (a {n: 1}) SET a[$a] = 1 REMOVE a['ok']
CREATE (:T:T {a: null, b: 1, b: 2})
CREATE (a {l: [1, 2.5]}) RETURN a.l
CREATE (a {l: [1, 'a']}) RETURN a.l
CREATE ({l: [1, null]}) ;; CREATE ({l: [[1]]}) ;; CREATE ({l: []}) ;; CREATE ({l: [{}]})
CREATE (a $map)-[:R $map]->(b) RETURN a
CREATE (a {n: 1}), (b {n: a.n + 1}) RETURN b.n
CREATE (a)-[:R]-(b) ;; CREATE (a)-[:R|S]->(b) ;; CREATE (a:A|B) ;; MATCH (a) CREATE (a) ;; MATCH (a) CREATE (a:Q)-[:R]->()
OPTIONAL MATCH (a:Z) CREATE (a)-[:R]->()
OPTIONAL MATCH (a:Z) MERGE (a)-[:R]->()
OPTIONAL MATCH (a:Z) SET a.x = 1, a:Q REMOVE a.y DETACH DELETE a
MATCH (a {n: 1}), (b {n: 2}) MERGE (b)-[r:K]-(a) RETURN r.w ;; MATCH (a {n: 1}), (b {n: 3}) MERGE (b)-[r:K]-(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN a
MATCH (a {n: 1}) DETACH DELETE a RETURN labels(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN properties(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN keys(a)
MATCH (a {n: 1}) DETACH DELETE a RETURN a:P
MATCH ()-[r {w: 1}]->() DELETE r RETURN r, type(r)
MATCH p = ({n: 1})-[*2]->() DELETE p
MATCH (a) WITH collect(a) AS l DETACH DELETE l
CREATE (a:T {x: 1}) DELETE a
CREATE (a) MATCH (b) RETURN count(*)
CREATE (a) UNWIND [1] AS x RETURN x
MATCH (a) SET a.x = 1 CALL db.labels() YIELD label RETURN count(*)
UNWIND [1, 2, 3] AS x CREATE (:T {x: x}) RETURN x LIMIT 1
UNWIND [1, 2, 3] AS x CREATE (:T {x: x}) RETURN x LIMIT 0
UNWIND [1, 2] AS x CALL (x) { CREATE (:T {x: x}) } IN TRANSACTIONS OF 1 ROW
MATCH (a) WHERE a.n > 5 SET a.n = 1
MATCH (a) RETURN a.n LIMIT $tenth ;; MATCH (a) RETURN a.n LIMIT -1 ;; MATCH (a) RETURN a.n SKIP $nothing ;; RETURN 1 LIMIT -$one
MATCH (a) RETURN a.n ORDER BY a.n LIMIT 1.0
MATCH (a) RETURN a {.n} ;; MATCH (a) RETURN a {.*, n: 0, z: null}.z AS z ;; MATCH (a) RETURN a . n, a.n+1, COUNT( * ), (a), `a`.`n`
MATCH (a) WITH a {.n} RETURN a
RETURN 1 AS a, 2 AS b UNION RETURN 3 AS b, 4 AS a ;; RETURN 1 AS a UNION RETURN 1 AS b
RETURN 1 AS x UNION ALL RETURN 1.0 AS x ;; RETURN null AS x UNION RETURN null AS x
RETURN 0x1F, 0o17, 1_000, .5, 1e3, -0.0, 1_0.5, Infinity, -Inf, NaN
RETURN 017
RETURN 1 != 2
RETURN {'a': 1}
RETURN 'a\qb' ;; RETURN '\u00e9\t\'', "\"" ;; RETURN 'a''b'
RETURN 1 < 2 < 3, 1 = 1 = true, NOT 1 = 2, 2 ^ 3 ^ 2, -3 ^ 2, 1 + 2 IS NULL, 1 IN [1] = true, [1] + 2 IN [[1, 2]]
RETURN 1 + true ;; RETURN 'a' + true ;; RETURN 'a' * 2 ;; RETURN NOT 1 ;; RETURN -'a' ;; RETURN 'a'[0] ;; RETURN size(1) ;; RETURN toUpper(1)
RETURN toUpper($one) ;; RETURN $a - 1 ;; RETURN [1]['a'] ;; RETURN 1 STARTS WITH 'a' ;; RETURN 1 IN 1
MATCH (a) WHERE exists(a.ok) RETURN a.n
MATCH (a) RETURN size((a)-->())
MATCH (a) RETURN length(a.name)
MATCH (a) RETURN a.n, (a)-->() AS r
MATCH (a) RETURN a.n, CASE WHEN (a)-->() THEN 1 END AS r
MATCH (a)-[r:K|:L]->(b) RETURN r.w ;; MATCH (a:P:Q|R) RETURN a ;; MATCH (a IS P) RETURN a.n ;; MATCH (a) WHERE a IS P RETURN a.n
MATCH (a)-[r]->(b)-[r]->(c) RETURN a ;; MATCH (a)-[*2..1]->(b) RETURN a ;; MATCH (a)<-->(b) RETURN count(*)
MATCH (a)-[r:K]->{0,2}(b) RETURN a.n, r, b.n ;; MATCH (a)-->{2,1}(b) RETURN a ;; MATCH (a)-[:!K]->+(b) RETURN a
MATCH (a {n: 1}) RETURN keys(a) AS k
MATCH (a {n: 1})-[r]->() RETURN startNode(r), endNode(r), properties(r), r:K, a['n'], isEmpty(a.tags)
MATCH (a) RETURN a.n + count(*) ;; MATCH (a) RETURN count(count(*)) ;; MATCH (a) WHERE count(*) > 1 RETURN a ;; MATCH (a) RETURN a.n ORDER BY count(*)
MATCH (a:Z) RETURN stDev(a.n), stDevP(a.n), avg(a.n), percentileCont(a.n, 0.5), max(a.n)
UNWIND [1, 2, 3, 4] AS x RETURN percentileDisc(x, 0.5), percentileCont(x, 0.5), percentileCont(x, 0), percentileCont(x, 1), stDevP(x)
UNWIND [1, 2, 3] AS x RETURN percentileCont(x, 0.5), avg(x), sum(x * 0.1), avg(duration({days: x}))
RETURN range(1, 10, 0) ;; RETURN range(5, 1), range(5, 1, -2) ;; RETURN range(1, $nothing) ;; RETURN range(1, 2.5)
RETURN round(2.5, 0), round(-2.5, 0), round(-2.55, 1), round(2.5, 0, 'HALF_EVEN'), round(-2.5, 0, 'HALF_UP'), round(1.21, 1, 'UP') ;; RETURN round(125, -1) ;; RETURN round(1.5, 0, 'x')
RETURN replace('aaa', 'a', 'b'), substring('abc', 1, 1), substring('abc', 5), split('a b,c', [' ', ',']), split('', ',') ;; RETURN substring('abc', 1, -1)
RETURN toString(datetime('2024-01-01T10:00Z')), toString(localtime('10:00')), toString(time('10:00:00.120')), toString(localdatetime('2024-01-01T10:00:01.000100'))
RETURN 'at ' + toString(duration({seconds: -1.5})), duration('P1.5Y'), duration({weeks: 1.5}), duration('PT90M').minutesOfHour ;; RETURN duration('P1M') / 7
RETURN date('2024-13-01') ;; RETURN date('2023-02-29') ;; RETURN date('x') ;; RETURN datetime('2024-01-01 10:00') ;; RETURN localtime('25:00') ;; RETURN date({year: 2024, month: 2, day: 30})
RETURN datetime({year: 2024, timezone: 'Mars/Base'}) ;; RETURN date({year: 2024, day: 1}) ;; RETURN date({year: '2024'}) ;; RETURN duration({day: 1})
RETURN datetime('2024-03-31T02:30[Europe/Paris]'), datetime({epochSeconds: 1}), datetime({year: 2024, timezone: 'UTC'}).timezone, date('2024'), date('2024-060'), datetime('2024-01-01')
RETURN datetime('2024-01-01T10:00+01:00') = datetime('2024-01-01T09:00Z'), datetime('2024-01-01T10:00+01:00') <= datetime('2024-01-01T09:00Z'), datetime('2024-01-01T10:00[UTC]') = datetime('2024-01-01T10:00Z')
RETURN date.truncate('week', date('2024-02-29')), datetime.truncate('hour', datetime('2024-02-29T10:30+01:00')), date('2024-02-29').dayOfWeek
CALL db.labels() ;; CALL db.relationshipTypes() YIELD relationshipType AS t RETURN t ;; CALL db.labels() YIELD absent ;; CALL db.absent() ;; CALL db.ping()
MATCH (a) CALL db.labels() RETURN count(*)
RETURN absent(1) ;; RETURN ;; MATCH (a) ;; MATCH (a) WITH a ;; MATCH (a) FINISH ;; RETURN 1 AS a, 2 AS a ;; WITH 1 AS x UNWIND [1] AS x RETURN x
""".strip().splitlines()
