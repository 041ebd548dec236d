"""Recommends friends of friends, ranked by the number of mutual friends. See README.md.

python friends.py setup | befriend [--naive] | recommend NAME | check
"""

import os
import sys
from collections import defaultdict

from neo4j import Driver, GraphDatabase, ManagedTransaction, RoutingControl
from neo4j.exceptions import IncompleteCommit

NAIVE = "--naive" in sys.argv
GRAPH = "friends"
FRIENDSHIPS = [
    ("Ada", "Ben"),
    ("Ada", "Cleo"),
    ("Ben", "Dev"),
    ("Cleo", "Dev"),
    ("Ben", "Eli"),
    ("Dev", "Fay"),
    ("Eli", "Fay"),
    ("Fay", "Gus"),
]
PEOPLE = sorted({name for friendship in FRIENDSHIPS for name in friendship})

RECOMMEND = """
MATCH (me:Person {name: $name})-[:FRIEND]-(mutual)-[:FRIEND]-(candidate)
WHERE candidate <> me AND NOT (me)-[:FRIEND]-(candidate)
RETURN candidate.name AS name, count(mutual) AS mutual_friends
ORDER BY mutual_friends DESC, name
LIMIT 5
"""
INTRODUCTIONS = """
MATCH path = shortestPath((:Person {name: $name})-[:FRIEND*..6]-(:Person {name: $other}))
RETURN [person IN nodes(path) | person.name] AS names
"""

Recommendations = list[tuple[str, int]]


def setup(driver: Driver) -> None:
    """Start from a graph with all people and no friendships."""

    def replace_all(transaction: ManagedTransaction) -> None:
        transaction.run("MATCH (n) DETACH DELETE n")
        transaction.run("UNWIND $names AS name CREATE (:Person {name: name})", names=PEOPLE)

    with driver.session(database=GRAPH) as session:
        session.execute_write(replace_all)


def befriend(driver: Driver, name: str, other: str) -> None:
    """Record a friendship. If the outcome of the commit is unknown, try again."""
    both_people = "MATCH (a:Person {name: $name}), (b:Person {name: $other}) "
    if NAIVE:
        # The mistake: a second attempt adds a second relationship.
        query = both_people + "CREATE (a)-[:FRIEND]->(b)"
    else:
        # The fix: MERGE finds the relationship of an earlier attempt, whichever way it points.
        query = both_people + "MERGE (a)-[:FRIEND]-(b)"
    while True:
        try:
            driver.execute_query(query, name=name, other=other, database_=GRAPH)
            return
        except IncompleteCommit:  # The driver itself retries only what has certainly failed.
            print(f"{name} and {other}: the outcome is unknown; trying again")


def recommend(driver: Driver, name: str) -> Recommendations:
    """Return the best candidates for a person, each with the number of mutual friends."""
    result = driver.execute_query(RECOMMEND, name=name, database_=GRAPH, routing_=RoutingControl.READ)
    return [(record["name"], record["mutual_friends"]) for record in result.records]


def print_recommendations(driver: Driver, name: str) -> None:
    """Print each candidate, and one way to be introduced."""
    for candidate, mutual_friends in recommend(driver, name):
        result = driver.execute_query(INTRODUCTIONS, name=name, other=candidate, database_=GRAPH)
        print(f"{candidate}: {mutual_friends} in common; {' > '.join(result.records[0]['names'])}")


def expected_recommendations(name: str) -> Recommendations:
    """Compute the recommendations without the database."""
    friends = defaultdict(set)
    for first, second in FRIENDSHIPS:
        friends[first].add(second)
        friends[second].add(first)
    strangers = [other for other in PEOPLE if other != name and other not in friends[name]]
    candidates = [(other, len(friends[name] & friends[other])) for other in strangers if friends[name] & friends[other]]
    return sorted(candidates, key=lambda candidate: -candidate[1])


def check(driver: Driver) -> int:
    """Compare everybody's recommendations with the expected ones, and return the exit code."""
    problems = []
    for name in PEOPLE:
        actual, expected = recommend(driver, name), expected_recommendations(name)
        if actual != expected:
            problems.append(f"{name} is shown {actual} instead of {expected}.")
    if not problems:
        print("Invariant holds: every recommendation counts each mutual friend once.")
        return 0
    print("Invariant broken: every recommendation counts each mutual friend once.", *problems, sep="\n")
    print("  Likely cause: a friendship was created again after its commit had succeeded.")
    return 1


def main() -> int:
    auth = os.environ["NEO4J_USERNAME"], os.environ["NEO4J_PASSWORD"]
    with GraphDatabase.driver(os.environ["NEO4J_URI"], auth=auth) as driver:
        match sys.argv[1:]:
            case ["setup"]:
                setup(driver)
            case ["befriend"] | ["befriend", "--naive"]:
                for name, other in FRIENDSHIPS:
                    befriend(driver, name, other)
            case ["recommend", name]:
                print_recommendations(driver, name)
            case ["check"]:
                return check(driver)
            case _:
                sys.exit(__doc__)
    return 0


if __name__ == "__main__":
    sys.exit(main())
