"""An index never changes the result of a query. MONGODB_SEEDS=N runs more generated cases."""

import os

import pytest
from bson import Regex
from pymongo.errors import OperationFailure

from tests.extensions.mongodb.protocols.generated import FIELDS, PATHS_WITH_POSITIONS, Generator

SEEDS = range(int(os.environ.get("MONGODB_SEEDS", "2")))
WITHOUT_INDEX = [("$natural", 1)]


def find_ids(collection, query, **options):
    return [document["_id"] for document in collection.find(query, {"_id": 1}, **options)]


def create_random_index(collection, generate, paths):
    """Create an index that the documents allow. Return its key pattern and a filter for which it is complete."""
    while True:
        key = {path: generate.choice((1, -1)) for path in generate.sample(paths, generate.randint(1, 2))}
        partial_filter = {generate.choice(FIELDS): {"$gte": generate.scalar()}}
        partial_filter = generate.choice((partial_filter, {next(iter(key)): generate.condition(0)}))
        options = generate.choice(({}, {}, {"sparse": True}, {"partialFilterExpression": partial_filter}))
        try:
            collection.create_index([*key.items(), ("_id", 1)], **options)
        except OperationFailure as error:
            assert "parallel arrays" in str(error)
        else:
            return key, options.get("partialFilterExpression", {})


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
def test_generated_queries_have_the_same_results_with_an_index(things, seed):
    generate = Generator(seed)
    paths, documents = PATHS_WITH_POSITIONS, generate.documents(30)
    if seed % 2:  # An index without arrays has more plans.
        paths, documents = FIELDS, [{"_id": number, **generate.fields(depth=0)} for number in range(30)]
    things.insert_many(documents)
    index_scans = 0
    for _ in range(5):
        things.drop_indexes()
        key, partial_filter = create_random_index(things, generate, paths)
        # These leave stale or missing entries if writes do not maintain the index.
        things.update_many({"_id": {"$mod": [5, generate.randrange(5)]}}, {"$unset": {generate.choice(FIELDS): 1}})
        things.replace_one({"_id": generate.randrange(30)}, generate.fields(depth=0))
        for _ in range(12):
            conditions = [{path: generate.one_of(generate.condition, generate.scalar)} for path in key]
            query = {"$and": [partial_filter, *conditions[: generate.randint(1, 2)]]}
            query = generate.choice((query, query, {"$and": conditions}, {"$or": [conditions[0], {"_id": 3}]}))
            sign = generate.choice((1, -1))
            order = [(path, direction * sign) for path, direction in (key | {"_id": 1}).items()]
            order = order[generate.randint(0, 1) :]  # Without its first field, the ranges of an `$in` are merged.
            expected = find_ids(things, query, sort=order, hint=WITHOUT_INDEX)
            assert find_ids(things, query, sort=order) == expected, (key, query)
            index_scans += "IXSCAN" in str(things.find(query, sort=order).explain())
    assert index_scans > 10


@pytest.mark.parametrize("direction", [1, -1])
def test_a_prefix_pattern_also_finds_the_same_stored_pattern(things, direction):
    things.insert_many({"_id": n, "a": value} for n, value in enumerate(("ab", "b", Regex("^a"), Regex("^b"))))
    things.create_index([("a", direction)])
    assert find_ids(things, {"a": Regex("^a")}, sort=[("a", 1)]) == [0, 2]


@pytest.mark.parametrize(
    ("options", "query", "expected"),
    [
        ({"sparse": True}, {"a": None}, [0]),
        ({"sparse": True}, {"a": {"$lte": None}}, [0]),
        ({"partialFilterExpression": {"a": {"$gt": 3}}}, {"a": {"$gt": 0}}, [1, 2, 3]),
        ({}, {"a": {"$gt": 4, "$lt": 2}}, [3]),  # Each condition holds for another element.
    ],
)
def test_an_index_hides_no_match(things, options, query, expected):
    things.insert_many([{"_id": 0}, {"_id": 1, "a": 1}, {"_id": 2, "a": 5}, {"_id": 3, "a": [1, 5]}])
    things.create_index("a", **options)
    assert sorted(find_ids(things, query)) == expected


def test_writes_leave_no_stale_entries(things):
    things.create_index("a", unique=True)
    things.insert_many({"_id": n, "a": n} for n in range(3))
    things.update_one({"_id": 0}, {"$set": {"a": 9}})
    things.delete_one({"_id": 2})
    things.insert_one({"_id": 3, "a": 0})
    assert find_ids(things, {}, hint="a_1") == [3, 1, 0]
