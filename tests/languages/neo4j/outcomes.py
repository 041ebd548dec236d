"""Runs Cypher through a driver, and describes what a program can rely on: values, types, counters and error codes."""

import re
from typing import NamedTuple

from neo4j.exceptions import Neo4jError
from neo4j.graph import Node, Path, Relationship

REFUSALS = ("UnsupportedOperationError", "ProcedureNotFound")
FINAL_ORDER = re.compile(r"ORDER BY(?!.*\bRETURN\b)")
SIGNIFICANT_DIGITS = 14
"""The mathematical functions of Java and C differ in the last bit."""


class Outcome(NamedTuple):
    error: str = ""
    """The last part of the status code."""
    columns: tuple = ()
    rows: tuple = ()
    counters: tuple = ()
    query_type: str = ""


def describe(value):
    """Return a value as text that shows its type. Ids, and the order of a map's keys, are left out."""
    match value:
        case Node():
            return f"({sorted(value.labels)} {describe(dict(value))})"
        case Relationship():
            return f"[:{value.type} {describe(dict(value))}]"
        case Path():
            return f"<{describe(list(value.nodes))} {describe(list(value.relationships))}>"
        case dict():
            return "{" + ", ".join(f"{key}: {describe(value[key])}" for key in sorted(value)) + "}"
        case list():
            return "[" + ", ".join(map(describe, value)) + "]"
        case float():
            return repr(float(f"{value:.{SIGNIFICANT_DIGITS}g}"))
    if hasattr(value, "iso_format"):
        return f"{type(value).__name__}({value.iso_format()} {getattr(getattr(value, 'tzinfo', None), 'zone', '')})"
    return repr(value)


def run(session, query, parameters=None):
    """Run a query in a transaction of its own. Rows are sorted unless the query ends with ORDER BY."""
    try:
        result = session.run(query, parameters)
        rows = [describe(list(record.values())) for record in result]
        summary = result.consume()
    except Neo4jError as error:
        return Outcome(error.code.rpartition(".")[2])
    counters = sorted((name, count) for name, count in vars(summary.counters).items() if not name.startswith("_"))
    rows = rows if FINAL_ORDER.search(query) else sorted(rows)
    return Outcome("", tuple(result.keys()), tuple(rows), tuple(counters), summary.query_type)


def run_script(session, setup, queries, parameters):
    """Run queries on the graph that `setup` creates. Return their outcomes, and then the graph's contents."""
    for plural, singular in (("CONSTRAINTS", "CONSTRAINT"), ("INDEXES", "INDEX")):
        for name in session.run(f"SHOW {plural} YIELD name").value():
            session.run(f"DROP {singular} `{name}`").consume()
    session.run("MATCH (n) DETACH DELETE n").consume()
    session.run(setup).consume()
    outcomes = [run(session, query, parameters) for query in queries]
    return [*outcomes, run(session, "MATCH (n) OPTIONAL MATCH (n)-[r]->(m) RETURN n, r, m")]
