"""A graph database with Cypher, and Neo4j's Bolt protocol."""
