"""Random MATCH and OPTIONAL MATCH queries on small graphs give the rows of a brute-force search."""

import random
from collections import Counter
from typing import NamedTuple

import msgspec
import pytest

from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.graph_copy import GraphCopy

NODES = 5
EDGES = 7
QUERIES = 100
VALUES = ("", "", "", "1", "$one")
"""A pattern has no property, or requires that `v` is 1."""


class Edge(NamedTuple):
    start: int
    end: int
    type: str
    v: int


class NodePattern(NamedTuple):
    variable: str
    label: str
    value: str

    def __str__(self):
        return f"({self.variable}{self.label and ':' + self.label}{self.value and f' {{v: {self.value}}}'})"


class EdgePattern(NamedTuple):
    types: str
    direction: str
    bounds: tuple | None
    value: str

    def __str__(self):
        length = "*{}..{}".format(*self.bounds) if self.bounds else ""
        content = f"{self.types and ':' + self.types}{length}{self.value and f' {{v: {self.value}}}'}"
        return {"out": "-[{}]->", "in": "<-[{}]-", "both": "-[{}]-"}[self.direction].format(content)


class Graph:
    """A random graph, and the search in it."""

    def __init__(self, rng):
        self.nodes = [(rng.choice("AB"), rng.choice((1, 2))) for _ in range(NODES)]
        self.edges = [Edge(*rng.choices(range(NODES), k=2), rng.choice("XY"), rng.choice((1, 2))) for _ in range(EDGES)]

    def create_query(self):
        nodes = [f"(n{number}:{label} {{number: {number}, v: {v}}})" for number, (label, v) in enumerate(self.nodes)]
        edges = [f"(n{edge.start})-[:{edge.type} {{v: {edge.v}}}]->(n{edge.end})" for edge in self.edges]
        return "CREATE " + ", ".join(nodes + edges)

    def match(self, paths, row, used=frozenset()):
        """Yield the extensions of a row that match all paths without using an edge twice."""
        if not paths:
            yield row
            return
        for node in range(NODES):
            for extended, now_used in self._follow(paths[0], node, row, used):
                yield from self.match(paths[1:], extended, now_used)

    def _follow(self, path, node, row, used):
        pattern, *rest = path
        label, v = self.nodes[node]
        if row.get(pattern.variable, node) != node or pattern.label not in ("", label) or (pattern.value and v != 1):
            return
        row = row | {pattern.variable: node} if pattern.variable else row
        if not rest:
            yield row, used
            return
        for next_node, now_used in self._walk(rest[0], node, used, 0):
            yield from self._follow(rest[1:], next_node, row, now_used)

    def _walk(self, pattern, node, used, length):
        length_min, length_max = pattern.bounds or (1, 1)
        if length >= length_min:
            yield node, used
        for number, edge in enumerate(self.edges if length < length_max else ()):
            if number in used or edge.type not in (pattern.types or "XY") or (pattern.value and edge.v != 1):
                continue
            if pattern.direction != "in" and edge.start == node:
                yield from self._walk(pattern, edge.end, used | {number}, length + 1)
            elif pattern.direction != "out" and edge.end == node:
                yield from self._walk(pattern, edge.start, used | {number}, length + 1)


def random_path(rng, first_variable):
    def node(variable):
        return NodePattern(variable, rng.choice(("", "", "A", "B")), rng.choice(VALUES))

    path = [node(first_variable)]
    for _ in range(rng.choice((0, 1, 1, 1, 2))):
        bounds = rng.choice((None, None, None, None, None, (1, 2), (0, 1), (2, 2)))
        value = rng.choice(VALUES)
        path.append(EdgePattern(rng.choice(("", "X", "X|Y")), rng.choice(("out", "in", "both")), bounds, value))
        path.append(node(rng.choice(("a", "b", "c", "d", ""))))
    return path


def random_query(rng, graph):
    """Return a query and its expected rows."""
    clauses = []
    rows = [{}]
    variables = set()
    for keyword in ("MATCH", *rng.choice(((), ("MATCH",), ("OPTIONAL MATCH",)))):
        paths = [random_path(rng, variable) for variable in rng.choice((["a"], ["b"], ["a", ""], ["b", "a"]))]
        clauses.append(f"{keyword} {', '.join(''.join(map(str, path)) for path in paths)}")
        variables |= {node.variable for path in paths for node in path[::2] if node.variable}
        is_optional = keyword == "OPTIONAL MATCH"
        rows = [match for row in rows for match in list(graph.match(paths, row)) or [row] * is_optional]
    columns = sorted(variables)
    query = f"{' '.join(clauses)} RETURN {', '.join(f'{name}.number' for name in columns)}"
    return query, Counter(tuple(map(row.get, columns)) for row in rows)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.long
def test_patterns_match_what_a_brute_force_search_finds(seed):
    rng = random.Random(seed)
    graph = Graph(rng)
    copy = GraphCopy()
    copy.begin({})
    execute(copy, graph.create_query(), {})
    for _ in range(QUERIES):
        query, expected = random_query(rng, graph)
        rows = execute(copy, query, {"one": 1}).rows
        assert Counter(tuple(msgspec.msgpack.decode(row)) for row in rows) == expected, query
