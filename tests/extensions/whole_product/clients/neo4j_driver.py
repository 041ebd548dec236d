"""Graphs through the neo4j driver: single queries, sessions, transaction functions and explicit transactions."""

import os

import pytest
from neo4j import GraphDatabase, RoutingControl
from neo4j.exceptions import ConstraintError, CypherSyntaxError

BEFRIEND = "MERGE (a:Person {name: $name}) MERGE (b:Person {name: $friend}) MERGE (a)-[:KNOWS {since: $since}]->(b)"
FRIENDS = "MATCH (:Person {name: $name})-[:KNOWS*1..2]->(friend) RETURN DISTINCT friend.name AS name ORDER BY name"
SHORTEST = "MATCH path = shortestPath((:Person {name: $first})-[:KNOWS*]-(:Person {name: $last})) RETURN path"


def connect():
    auth = os.environ["NEO4J_USERNAME"], os.environ["NEO4J_PASSWORD"]
    driver = GraphDatabase.driver(os.environ["NEO4J_URI"], auth=auth)
    driver.verify_connectivity()
    return driver


def friends_of(driver, name):
    records, _, keys = driver.execute_query(FRIENDS, name=name, database_="neo4j", routing_=RoutingControl.READ)
    assert keys == ["name"]
    return [record["name"] for record in records]


def count_visit(transaction, name):
    """Read and write in separate queries."""
    visits = transaction.run("MATCH (p:Person {name: $name}) RETURN coalesce(p.visits, 0)", name=name).single()[0]
    query = "MATCH (p:Person {name: $name}) SET p.visits = $visits RETURN p"
    return transaction.run(query, name=name, visits=visits + 1).single()["p"]


def before():
    with connect() as driver:
        driver.execute_query("CREATE CONSTRAINT names IF NOT EXISTS FOR (p:Person) REQUIRE p.name IS UNIQUE")
        counters = driver.execute_query(BEFRIEND, name="Alice", friend="Bob", since=2020).summary.counters
        assert (counters.nodes_created, counters.relationships_created) == (2, 1)
        driver.execute_query(BEFRIEND, name="Bob", friend="O'Hara", since=2021)
        assert friends_of(driver, "Alice") == ["Bob", "O'Hara"]
        assert friends_of(driver, "nobody") == []
        with driver.session(database="neo4j") as session:
            alice = session.execute_write(count_visit, "Alice")
            assert (alice.labels, dict(alice)) == ({"Person"}, {"name": "Alice", "visits": 1})
            with session.begin_transaction() as transaction:
                transaction.run(BEFRIEND, name="O'Hara", friend="Dana", since=2022)
                transaction.commit()
            with session.begin_transaction() as transaction:
                transaction.run("MATCH (n) DETACH DELETE n")
                transaction.rollback()
            with pytest.raises(CypherSyntaxError):
                session.run("MATCH (n) RETRUN n").consume()
            assert session.run("MATCH (p:Person) RETURN count(p) AS people").data() == [{"people": 4}]


def after():
    with connect() as driver, driver.session() as session:
        assert friends_of(driver, "Bob") == ["Dana", "O'Hara"]
        path = session.execute_read(lambda tx: tx.run(SHORTEST, first="Dana", last="Alice").single()["path"])
        assert [node["name"] for node in path.nodes] == ["Dana", "O'Hara", "Bob", "Alice"]
        assert [(edge.start_node["name"], edge["since"]) for edge in path] == [
            ("O'Hara", 2022),
            ("Bob", 2021),
            ("Alice", 2020),
        ]
        assert session.execute_write(count_visit, "Alice")["visits"] == 2
        with pytest.raises(ConstraintError):
            driver.execute_query("CREATE (:Person {name: 'Bob'})")
        counters = driver.execute_query("MATCH (p:Person {name: 'Bob'}) DETACH DELETE p").summary.counters
        assert (counters.nodes_deleted, counters.relationships_deleted) == (1, 2)
        assert friends_of(driver, "Alice") == []
