"""PyMongo, with its blocking and its asynchronous client: a small blog."""

import datetime
import os

import pytest
from pymongo import AsyncMongoClient, DeleteOne, InsertOne, MongoClient, ReturnDocument, UpdateMany
from pymongo.errors import DuplicateKeyError

URI = os.environ["MONGODB_URI"]
POSTS = 250
WRITTEN_AT = datetime.datetime(2024, 5, 17, 12, 30)


def use_blocking_client(step):
    with MongoClient(URI) as client:
        blog = client[f"blog_{step}"]
        blog.authors.create_index("email", unique=True)
        ada = blog.authors.insert_one({"name": "Ada", "email": "ada@example.com"}).inserted_id
        with pytest.raises(DuplicateKeyError):
            blog.authors.insert_one({"name": "Impostor", "email": "ada@example.com"})
        posts = [{"n": n, "author": ada, "tags": ["all", f"tag{n % 2}"], "date": WRITTEN_AT} for n in range(POSTS)]
        blog.posts.insert_many(posts)
        assert blog.posts.find_one({"n": 7}) == posts[7]
        assert blog.posts.count_documents({"tags": "tag1", "date": {"$lte": WRITTEN_AT}}) == POSTS // 2
        assert blog.posts.distinct("tags") == ["all", "tag0", "tag1"]
        writes = [InsertOne({"n": -1}), UpdateMany({}, {"$inc": {"views": 1}}), DeleteOne({"n": -1})]
        assert blog.posts.bulk_write(writes).modified_count == POSTS + 1
        assert sorted(blog.list_collection_names()) == ["authors", "posts"]


async def use_asynchronous_client(step, expected_visits):
    async with AsyncMongoClient(URI) as client:
        blog = client[f"blog_{step}"]
        newest_first = blog.posts.find({}, {"_id": 0, "n": 1}).sort("n", -1).batch_size(40)
        assert [post async for post in newest_first] == [{"n": n} for n in reversed(range(POSTS))]
        pipeline = [
            {"$unwind": "$tags"},
            {"$match": {"tags": {"$ne": "all"}}},
            {"$group": {"_id": "$tags", "views": {"$sum": "$views"}, "author": {"$first": "$author"}}},
            {"$lookup": {"from": "authors", "localField": "author", "foreignField": "_id", "as": "authors"}},
            {"$project": {"views": 1, "names": "$authors.name"}},
            {"$sort": {"_id": 1}},
        ]
        by_tag = await (await blog.posts.aggregate(pipeline)).to_list()
        assert by_tag == [{"_id": tag, "views": POSTS // 2, "names": ["Ada"]} for tag in ("tag0", "tag1")]
        counter = await client.site.counters.find_one_and_update(
            {"_id": "visits"}, {"$inc": {"value": 1}}, upsert=True, return_document=ReturnDocument.AFTER
        )
        assert counter["value"] == expected_visits


async def before():
    use_blocking_client("before")
    await use_asynchronous_client("before", expected_visits=1)


async def after():
    await use_asynchronous_client("before", expected_visits=2)
    use_blocking_client("after")
