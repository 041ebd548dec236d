"""Import links in a transaction function. The naive version gives it a CSV reader, which a retry finds partly read."""

import csv
import os
import sys
from collections.abc import Iterable

from neo4j import GraphDatabase, ManagedTransaction

LINES = ("home,shop", "shop,cart")
LINK = "MERGE (a:Page {name: $source}) MERGE (b:Page {name: $target}) MERGE (a)-[:LINKS]->(b)"
LOGIN = os.environ["NEO4J_USERNAME"], os.environ["NEO4J_PASSWORD"]
driver = GraphDatabase.driver(os.environ["NEO4J_URI"], auth=LOGIN, max_transaction_retry_time=2)


def import_links(transaction: ManagedTransaction, rows: Iterable[list[str]]) -> None:
    for source, target in rows:
        transaction.run(LINK, source=source, target=target).consume()


def run() -> None:
    rows = csv.reader(LINES)
    with driver, driver.session() as session:
        session.execute_write(import_links, rows if "--naive" in sys.argv else list(rows))


def check() -> None:
    with driver:
        links = driver.execute_query("MATCH ()-[link:LINKS]->() RETURN link").records
    assert len(links) == len(LINES), f"{len(links)} links were imported"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
