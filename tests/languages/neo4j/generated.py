"""Generates Cypher: operators and functions on values of all types, regular expressions, and queries on a graph."""

import math
import random

from neo4j.time import Date, DateTime, Duration, Time
from pytz import FixedOffset, timezone

INTEGERS = (0, 1, -1, 2, 3, -7, 2**53 + 1, 2**63 - 1, -(2**63))
FLOATS = (0.0, -0.0, 1.0, 0.5, -2.5, 2.675, 1e-5, 1e19, 2.0**53, math.inf, -math.inf, math.nan)
STRINGS = ("", "a", "ab", "a,b,", ",", " a\t", "\u00a0a\u2003", "É", "ßİ", "a😀", "\uffff", "true", " TRUE ")
NUMERALS = ("1", " 1 ", "-1.9", "1e3", "0x1F", "010", "1_000", "+1", "1f", "NaN", "9223372036854775808")
LISTS = ([], [1], [1.0], [1, 2, 3], [None], [1, None], ["a", ","], [[1], "a"], [True, "1", 2.5])
MAPS = ({}, {"a": 1}, {"a": None}, {"a": 1.0, "b": 2})
TEMPORALS = (
    Date(2024, 1, 31),
    Date(1999, 12, 31),
    Time(12, 30),
    Time(1, 2, 3, 4_000_000, FixedOffset(120)),
    DateTime(2024, 2, 29, 23, 59, 59, 500_000_000),
    DateTime(2024, 1, 31, tzinfo=FixedOffset(-90)),
    timezone("Europe/Paris").localize(DateTime(2024, 3, 30, 2, 30)),
    Duration(),
    Duration(months=1, days=2, seconds=3),
    Duration(hours=-36, nanoseconds=500),
)
GROUPS = ((None,), (True, False), INTEGERS, FLOATS, STRINGS, NUMERALS, LISTS, MAPS, TEMPORALS)
VALUES = tuple(value for group in GROUPS for value in group)

UNARY_FUNCTIONS = """abs ceil floor round sign sqrt exp log log10 sin cos tan cot asin acos atan degrees radians
    haversin isNaN toBoolean toFloat toInteger toString toBooleanOrNull toFloatOrNull toIntegerOrNull toStringOrNull
    toBooleanList toFloatList toIntegerList toStringList size char_length isEmpty head last tail reverse properties
    toLower toUpper trim ltrim rtrim btrim date time localtime datetime localdatetime duration"""
UNARY = (
    *(f"{name}(a)" for name in UNARY_FUNCTIONS.split()),
    *("-a", "+a", "NOT a", "a.a", "a IS NULL", "a {.a}", "size(keys(a))", "[x IN a | x]", "[x IN [1] WHERE a]"),
    *("any(x IN a WHERE x = 1)", "all(x IN a WHERE x = 1)", "single(x IN a WHERE x = 1)", "a.day", "a.hours"),
    *("reduce(n = 0, x IN a | n + 1)", "COLLECT { UNWIND a AS x RETURN x }", "CASE WHEN a THEN 1 ELSE 2 END"),
)
OPERATORS = ("+", "-", "*", "/", "%", "^", "||", "=", "<>", "<", "<=", ">=", "AND", "OR", "XOR", "IN", "CONTAINS")
BINARY_FUNCTIONS = "left right substring split round atan2 nullIf btrim duration.between duration.inDays"
AGGREGATES = ("min(x)", "max(x)", "sum(x)", "avg(x)", "stDev(x)", "count(DISTINCT x)", "percentileCont(x, 0.5)")
BINARY = (
    *(f"a {symbol} b" for symbol in OPERATORS),
    *(f"{name}(a, b)" for name in BINARY_FUNCTIONS.split()),
    *(f"COLLECT {{ UNWIND [a, b] AS x RETURN {aggregate} }}" for aggregate in AGGREGATES),
    *("a[b]", "a[b..]", "[1, 2, 3][a..b]", "[a] < [b]", "replace(a, b, '-')", "CASE a WHEN b THEN 1 ELSE 2 END"),
    "COLLECT { UNWIND [a, b] AS x RETURN x ORDER BY x }",
)


def applications(pair_count=60):
    """Yield expressions with their operands: every value for one operand, and random pairs for two."""
    generate = random.Random(0)
    yield from ((expression, {"a": value}) for expression in UNARY for value in VALUES)
    for expression in BINARY:
        for _ in range(pair_count):
            first = generate.choice(GROUPS)
            second = generate.choice((first, first, INTEGERS, generate.choice(GROUPS)))
            yield expression, {"a": generate.choice(first), "b": generate.choice(second)}


REGEX_ATOMS = r"""a b B é É . \w \W \d \s \S \h \R \v \b \B ^ $ \A \z \Z \. \x41 \u00e9 \x{1F600} \0141 \t \cJ [ab] [^a]
    [a-c[x-z]] [a-z&&[^b]] [^a-c[x]] [\w&&\D] []a] [a-] [\Q^]\E] [A-Z] [^\W_] [é] \p{L} \pL \p{Lu} \P{Ll} \p{IsL}
    \p{Alpha} \p{Upper} \p{Punct} \p{Digit} [\p{L}\d] [^\p{Lower}] \Q.*\E \Qa (?i) (?iu) (?s) (?m) (?-i) (?U) (?d)
    (a|b) (?<n>a)\k<n> (a)\1 (?i:b) ((?i)a) (?=a) (?!b) (?<=a) (?>a+) | ] } { \y (?P<n>a) (?#c) a{,2}"""
REGEX_TEXTS = ("", "a", "A", "b", "B", "c", "x", "ab", "aB", "aa", "Ab", "é", "É", "aé", "1", "٣", "_", " ", "\u00a0")
REGEX_TEXTS += ("\n", "\r", "\r\n", "a\n", "a\r\n", "a\nb", "\u2028", "\x1c", ".", ".*", "]", "-", "^", "😀", "a b")


def regular_expressions(count=400):
    generate = random.Random(0)
    atoms = REGEX_ATOMS.split()
    quantifiers = ("", "", "", "", "*", "?", "+", "*?", "?+", "{0,2}")
    patterns = [flags + atom for atom in atoms for flags in ("", "(?i)")]
    for _ in range(count):
        parts = generate.choices(atoms, k=generate.randint(2, 3))
        repeatable = [part + generate.choice(quantifiers) * (part[-1] not in ")|^${}") for part in parts]
        patterns.append("".join(repeatable))
    return patterns


class QueryGenerator(random.Random):
    """Generates a small graph, and queries whose results do not depend on the order of rows."""

    def graph(self):
        labels = ("", ":A", ":B", ":A:B")
        values = ("null", "1", "2", "2.0", "'x'", "true", "[1]")
        nodes = [f"(n{i}{self.choice(labels)} {{i: {i}, v: {self.choice(values)}}})" for i in range(6)]
        edges = [
            f"(n{self.randrange(6)})-[:{self.choice('RS')} {{w: {self.randrange(3)}}}]->(n{self.randrange(6)})"
            for _ in range(8)
        ]
        return "CREATE " + ", ".join(nodes + edges)

    def node(self, name=""):
        return f"({name}{self.choice(('', '', '', ':A', ':B', ':A|B', ':!A', ' {v: 2}'))})"

    def hop(self, name=""):
        length = "" if name else self.choice(("", "", "*0..1", "*2", "*1..3", "*"))
        body = f"[{name}{self.choice(('', '', ':R', ':R|S'))}{length}{self.choice(('', '', '', ' {w: 1}'))}]"
        return self.choice((f"-{body}->", f"<-{body}-", f"-{body}-"))

    def condition(self, depth=1):
        if depth and self.random() < 0.5:
            return f"{self.choice(('', 'NOT '))}({self.condition(0)} {self.choice(('AND', 'OR'))} {self.condition(0)})"
        return self.choice(
            (
                *("a.v = b.v", "a.i < b.i", "b.v > 1", "a.v IS NULL", "b:A", "a <> b", "b.v IN [1, 'x', null]"),
                f"(a){self.hop()}(b)",
                f"EXISTS {{ (b){self.hop()}{self.node()} }}",
                f"COUNT {{ (a){self.hop()}() }} > 1",
            )
        )

    def match(self):
        pattern = self.choice(
            (
                f"MATCH {self.node('a')}{self.hop()}{self.node('b')}",
                f"MATCH {self.node('a')}{self.hop()}{self.node()}{self.hop()}{self.node('b')}",
                f"MATCH {self.node('a')}{self.hop()}(), (a){self.hop()}{self.node('b')}",
                f"MATCH {self.node('a')} OPTIONAL MATCH (a){self.hop('r')}{self.node('b')}",
                f"MATCH {self.node('a')} CALL (a) {{ MATCH (a){self.hop()}(b) RETURN b ORDER BY b.i LIMIT 2 }} WITH *",
            )
        )
        return pattern + self.choice(("", f" WHERE {self.condition()}"))

    def read(self):
        results = (
            "RETURN a.i, b.i",
            "RETURN DISTINCT b.i",
            "RETURN a.i, count(b), count(DISTINCT b), sum(b.i), avg(b.i), max(b.i)",
            "RETURN a.i, b.i ORDER BY b.v DESC, a.i, b.i SKIP 1 LIMIT 5",
            f"RETURN a.i, b.i, {self.condition()} AS c",
            f"WITH DISTINCT b RETURN b.i, size([(b){self.hop()}(c) | c]) AS n",
            "WITH DISTINCT a, b WHERE a <> b MATCH p = allShortestPaths((a)-[*]-(b)) RETURN p",
        )
        return f"{self.match()} {self.choice(results)}"

    def write(self):
        updates = (
            *("SET a.v = 2, b.u = a.i * 0", "SET b += {v: null, u: 1}", "SET b = {i: b.i, u: 1}", "SET a:B REMOVE b:A"),
            *("REMOVE a.v", "DETACH DELETE b", "DELETE b", "CREATE (a)-[:T {w: b.i}]->(:C {i: a.i})"),
            *("MERGE (a)-[:R]->(:C)", "MERGE (c:C {i: a.i}) ON CREATE SET c.n = 1 ON MATCH SET c.n = c.n + 1"),
            "FOREACH (x IN [1, 2] | MERGE (a)-[:T {w: x}]->(a))",
        )
        return f"{self.match()} WITH DISTINCT a, b {self.choice(updates)} RETURN count(*)"
