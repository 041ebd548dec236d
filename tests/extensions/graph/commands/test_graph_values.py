"""`tenfold graph` prints the values of a Cypher result as valid JSON."""

import math

from neo4j.graph import Graph, Node

from tenfold.extensions.graph.commands.values import to_document

PROPERTIES = {"ratio": math.nan, "limits": [1.5, math.inf]}


def test_nan_and_infinity_in_properties_become_strings():
    graph = Graph()
    node = Node(graph, "1", 1, ["Point"], PROPERTIES)
    relationship = graph.relationship_type("NEAR")(graph, "2", 2, PROPERTIES)
    for entity in (node, relationship):
        assert to_document(entity)["properties"] == {"ratio": "nan", "limits": [1.5, "inf"]}
