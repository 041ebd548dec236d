"""MongoDB's database tools work with their defaults, before and after a node is killed."""

import json

import pytest
from pymongo import MongoClient

from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import kill_leader, output_of
from tests.extensions.mongodb.protocols.mongod import running_mongod

pytestmark = pytest.mark.compatibility
IGNORE_CASE = {"locale": "en", "strength": 2}


def fill(shop):
    shop.create_collection("orders", validator={"number": {"$gte": 0}})
    shop.orders.insert_many({"_id": n, "number": n, "note": f"order {n}", "place": [n % 90, 1]} for n in range(1500))
    shop.orders.create_index("number", unique=True)
    shop.orders.create_index([("note", "text")])
    shop.orders.create_index([("place", "2dsphere")])
    shop.orders.create_index("paid", expireAfterSeconds=60, partialFilterExpression={"number": {"$gt": 5}})
    shop.create_collection("names", collation=IGNORE_CASE).insert_one({"_id": "Ada", "name": "Ada"})
    shop.names.create_index("name")
    shop.names.create_index("nickname", collation={"locale": "simple"})
    shop.create_collection("first", viewOn="orders", pipeline=[{"$match": {"number": {"$lt": 3}}}])


def contents(database):
    """Return the options, indexes and documents of each collection and view."""
    described = {}
    for entry in database.list_collections(filter={"name": {"$ne": "system.views"}}):
        collection = database[entry["name"]]
        listing = [] if entry["type"] == "view" else collection.list_indexes()
        indexes = {index["name"]: index.to_dict() for index in listing}
        described[collection.name] = (entry["options"], indexes, list(collection.find().sort("_id")))
    return described


@pytest.fixture
async def cluster():
    async with LocalCluster(nodes=3, shards=2, protocols=["mongodb"]) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    with MongoClient(cluster.env()["MONGODB_URI"]) as client:
        yield client


@pytest.fixture
def tool(cluster):
    return lambda name, *words: output_of(cluster, name, "--uri", cluster.env()["MONGODB_URI"], *words)


async def test_a_dump_is_restored_with_its_indexes_and_options(cluster, client, tool, tmp_path):
    fill(client.shop)
    original = contents(client.shop)
    await tool("mongodump", "--out", tmp_path / "dump")
    await tool("mongodump", "--db", "shop", "--gzip", f"--archive={tmp_path}/archive")
    client.drop_database("shop")
    await kill_leader(cluster)
    await tool("mongorestore", tmp_path / "dump")
    assert contents(client.shop) == original
    client.shop.orders.insert_one({"number": 5000})
    await tool("mongorestore", "--drop", "--gzip", f"--archive={tmp_path}/archive")
    assert contents(client.shop) == original


async def test_dumps_move_between_mongod_and_tenfold(cluster, client, tool, tmp_path):
    with running_mongod(tmp_path) as port, MongoClient("127.0.0.1", port) as real:
        fill(real.shop)
        await output_of(cluster, "mongodump", f"--port={port}", "--out", tmp_path / "real")
        await tool("mongorestore", tmp_path / "real")
        assert contents(client.shop) == contents(real.shop)
        await tool("mongodump", "--out", tmp_path / "ours")
        await output_of(
            cluster, "mongorestore", f"--port={port}", "--nsFrom=shop.*", "--nsTo=copy.*", tmp_path / "ours"
        )
        assert contents(real.copy) == contents(real.shop)


async def test_documents_and_files_are_exported_and_imported(cluster, client, tool, tmp_path):
    fill(client.shop)
    (tmp_path / "photo").write_bytes(bytes(range(256)) * 4000)
    await tool("mongoexport", "--db=shop", "--collection=orders", "--out", tmp_path / "orders.json")
    await tool("mongofiles", "--db=shop", "--local", tmp_path / "photo", "put", "photo")
    await kill_leader(cluster)
    for mode in ("insert", "upsert", "merge"):
        await tool("mongoimport", "--db=shop", "--collection=copy", f"--mode={mode}", tmp_path / "orders.json")
        assert list(client.shop.copy.find().sort("_id")) == list(client.shop.orders.find().sort("_id"))
    await tool("mongofiles", "--db=shop", "--local", tmp_path / "copy", "get", "photo")
    assert (tmp_path / "copy").read_bytes() == (tmp_path / "photo").read_bytes()


async def test_mongostat_reports_traffic(cluster):
    await kill_leader(cluster)
    uri = cluster.env()["MONGODB_URI"] + "?authSource=admin"  # mongostat needs this with any server.
    for columns in ([], ["--all"]):
        output = await output_of(cluster, "mongostat", "--uri", uri, "--rowcount=1", "--json", *columns)
        (row,) = json.loads(output).values()
        assert int(row["conn"]) >= 1 and row["net_in"] != "0b"
