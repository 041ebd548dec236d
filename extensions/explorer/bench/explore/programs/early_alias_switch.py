"""Rebuild an index, and switch an alias to it. After a restart, the naive version takes an existing index for full."""

import os
import sys

from elasticsearch import Elasticsearch, helpers

PRODUCTS = ("lamp", "desk")
search = Elasticsearch(os.environ["ELASTICSEARCH_URL"])


def run() -> None:
    exists = bool(search.indices.exists(index="products-v2"))
    if not exists:
        search.indices.create(index="products-v2")
    if not exists or "--naive" not in sys.argv:
        helpers.bulk(search, [{"_index": "products-v2", "_id": name, "name": name} for name in PRODUCTS])
    search.indices.put_alias(index="products-v2", name="products")


def check() -> None:
    search.indices.refresh(index="products")
    count = search.count(index="products")["count"]
    assert count == len(PRODUCTS), f"{count} products can be found"


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
