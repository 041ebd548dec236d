"""Ordinary queries examine few documents, and the keys that indexes store stay the same."""

import pytest

from tenfold.extensions.mongodb.engine.cells import cell_of
from tenfold.extensions.mongodb.engine.indexes import Index, parse_specification
from tenfold.extensions.mongodb.engine.language.collations import parse_collation
from tenfold.extensions.mongodb.engine.scans import Scan

IGNORE_CASE = {"locale": "en", "strength": 2}
NEWEST = {"sort": [("at", -1)], "limit": 3}


@pytest.fixture(scope="module")
def posts(client):
    posts = client.plans.posts
    for key in (["tags", "at"], ["state", "at"], [("title", "text")], [("place", "2dsphere")]):
        posts.create_index(key)
    posts.create_index("mail", partialFilterExpression={"mail": {"$exists": True, "$type": "string"}})
    posts.create_index("rank", partialFilterExpression={"rank": {"$gt": 50}})
    posts.create_index("title", collation=IGNORE_CASE)
    posts.insert_many(
        {"_id": n, "at": n, "tags": ["x", "y"], "state": n % 3, "mail": f"m{n}", "title": f"w{n}", "rank": n}
        | {"place": [n / 100, 0]}
        for n in range(100)
    )
    return posts


@pytest.fixture
def examined(monkeypatch):
    records = []
    match = Scan._match
    monkeypatch.setattr(Scan, "_match", lambda *arguments: records.append(arguments[2]) or match(*arguments))
    return records


@pytest.mark.parametrize(
    ("query", "options", "expected"),
    [
        ({"tags": "x"}, NEWEST, [99, 98, 97]),
        ({"tags": "x", "at": {"$gt": 10, "$lt": 50}}, NEWEST, [49, 48, 47]),
        ({"tags": {"$in": ["x", "y"]}}, NEWEST, [99, 98, 97]),
        ({"state": {"$in": [0, 1]}}, NEWEST, [99, 97, 96]),
        ({"mail": "m7"}, {}, [7]),
        ({"rank": {"$gte": 98}}, {}, [98, 99]),
        ({"$or": [{"mail": "m7"}, {"_id": {"$in": [7, 9]}}]}, {}, [7, 9]),
        ({"title": "W7"}, {"collation": IGNORE_CASE}, [7]),
        ({"$text": {"$search": "w7"}}, {}, [7]),
        ({"place": {"$near": {"type": "Point", "coordinates": [0.502, 0]}}}, {"limit": 2}, [50, 51]),
        ({"place": {"$geoWithin": {"$centerSphere": [[0.5, 0], 0.0001]}}}, {}, [50]),
    ],
)
def test_a_small_query_examines_few_documents(posts, short_steps, query, options, expected):
    assert [post["_id"] for post in posts.find(query, **options)] == expected
    statistics = posts.find(query, **options).explain()["executionStats"]
    assert len(expected) == statistics["nReturned"] <= statistics["totalDocsExamined"] <= 5


def test_variables_do_not_hide_an_index(posts, examined):
    partner = {"$match": {"$expr": {"$eq": ["$_id", "$$state"]}}}
    join = {"from": "posts", "let": {"state": "$state"}, "pipeline": [partner], "as": "joined"}
    (post,) = posts.aggregate([{"$match": {"_id": 5}}, {"$lookup": join}], let={"a": 1})
    assert ([joined["_id"] for joined in post["joined"]], len(examined)) == ([2], 2)


def test_the_size_of_a_collection_is_stored(things, examined):
    things.insert_many({"_id": n} for n in range(5))
    things.replace_one({"_id": 1}, {"a": 1})
    things.delete_one({"_id": 2})
    examined.clear()
    assert (things.estimated_document_count(), things.count_documents({}), examined) == (4, 4, [])


def test_a_document_with_a_long_array_is_examined_once(things, short_steps, examined):
    things.create_index("readings")
    things.insert_many({"readings": list(range(30))} for _ in range(2))
    assert things.count_documents({"readings": {"$gte": 0}}) == len(examined) == 2


def test_stored_keys_stay_the_same():
    """A new version of ICU or of the stemmers that changes these needs a migration of the indexes."""
    assert parse_collation(IGNORE_CASE).text_key("Änn 1").hex() == "2b454504140145960800"
    text = Index(1, parse_specification({"key": {"a": "text"}, "name": "i"})).text_fields
    assert list(text.term_scores({"a": "The Cafés added generously to universities"})) == [
        "cafe",
        "add",
        "generous",
        "universiti",
    ]
    assert cell_of([10.75, 59.91], "2dsphere") == 3455681668295811
