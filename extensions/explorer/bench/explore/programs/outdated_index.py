"""Two editors rename an article in Postgres, and index it. The naive version lets the older title be indexed last."""

import os
import sys
import time
from contextlib import suppress

import psycopg
from elasticsearch import ConflictError, Elasticsearch

URL = os.environ["DATABASE_URL"]
search = Elasticsearch(os.environ["ELASTICSEARCH_URL"])


def setup() -> None:
    search.indices.create(index="articles")
    with psycopg.connect(URL) as database:
        database.execute("CREATE TABLE articles (id int PRIMARY KEY, title text, version int)")
        database.execute("INSERT INTO articles VALUES (1, 'Draft', 1)")


def run() -> None:
    editor = int(os.environ["TENFOLD_REPLICA"])
    time.sleep(0.7 * (editor - 1))
    title = ("Spring sale", "Summer sale")[editor - 1]
    with psycopg.connect(URL) as database:
        rename = "UPDATE articles SET title = %s, version = version + 1 WHERE id = 1 RETURNING version"
        ((version,),) = database.execute(rename, [title]).fetchall()
    if "--naive" in sys.argv:
        search.index(index="articles", id="1", document={"title": title})
    else:
        with suppress(ConflictError):
            search.index(index="articles", id="1", document={"title": title}, version=version, version_type="external")


def check() -> None:
    with psycopg.connect(URL) as database:
        ((title,),) = database.execute("SELECT title FROM articles").fetchall()
    indexed = search.get(index="articles", id="1")["_source"]["title"]
    assert indexed == title, f"the index has {indexed!r}, and the database {title!r}"


if __name__ == "__main__":
    {"setup": setup, "run": run, "check": check}[sys.argv[1]]()
