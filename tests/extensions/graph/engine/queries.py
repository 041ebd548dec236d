"""Runs Cypher on a copy of a graph, in the test's own process."""

import msgspec

from tenfold.extensions.graph.engine.cypher.execution import execute
from tenfold.extensions.graph.engine.graph_copy import GraphCopy


def committed(*queries):
    """Return a copy to which each query has been committed."""
    copy = GraphCopy()
    for query in queries:
        copy.apply_committed(execute(copy, query, {}).changes)
    return copy


def rows(copy, query, **parameters):
    return list(map(msgspec.msgpack.decode, execute(copy, query, parameters).rows))
