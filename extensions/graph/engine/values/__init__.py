"""Cypher's values: their types, comparison, operators and encoding. Nothing here knows of queries."""
