"""Write `directory.tar.xz`, `cluster.backup` and `written.json`: a cluster of commit 8f1661e1 with every kind of data.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_directory.py OUTPUT_FOLDER`.

It adds the services and records of 0.4.0 to the data of `release_0_3_0/write_directory.py`.
"""

import sys
import urllib.request
from contextlib import closing, contextmanager
from pathlib import Path

import pymongo
from google.auth.credentials import AnonymousCredentials
from google.cloud import storage
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

from tests.extensions.zookeeper.protocols.frames import FrameClient, create
from tests.process.release_0_2_0.write_directory import BINARY, LARGE, LIMIT_S, NINE_YEARS_S
from tests.process.release_0_3_0 import write_directory as base

EPHEMERAL = 1
UPLOADED_BYTES = 256 * 1024
"""How much of `LARGE` an unfinished upload has received. It is the smallest chunk that Cloud Storage accepts."""
IGNORE_CASE = {"locale": "en", "strength": 2}
write_older_data = base.write_generation


@contextmanager
def zookeeper(clients, **options):
    client = KazooClient(clients.env["ZOOKEEPER_HOSTS"], **options)
    client.start(LIMIT_S)
    try:
        yield client
    finally:
        client.stop()
        client.close()


def cloud_storage(clients):
    options = {"api_endpoint": clients.env["STORAGE_EMULATOR_HOST"]}
    return closing(storage.Client("shop", AnonymousCredentials(), client_options=options))


def upload_chunk(clients, path, start, end):
    """Send a part of `LARGE` to the resumable upload at `path`, and return the status."""
    headers = {"Content-Range": f"bytes {start}-{end - 1}/{len(LARGE)}", "X-GUploader-No-308": "yes"}
    request = urllib.request.Request(
        clients.env["STORAGE_EMULATOR_HOST"] + path, LARGE[start:end], headers, method="PUT"
    )
    opener = urllib.request.OpenerDirector()  # Without further handlers, it uses no proxy and raises for no status.
    opener.add_handler(urllib.request.HTTPHandler())
    with opener.open(request, timeout=LIMIT_S) as response:
        return response.status


def write_zookeeper(clients, name):
    with zookeeper(clients) as client:
        client.create(f"/{name}/config", b"old", makepath=True)
        stat = client.set(f"/{name}/config", BINARY)
        client.create(f"/{name}/private", b"mine", [make_digest_acl("ada", "lovelace", all=True)])
        jobs = [client.create(f"/{name}/jobs/job-", sequence=True, makepath=True) for _ in range(2)]
        client.delete(jobs[-1])
    with closing(FrameClient(clients.env["ZOOKEEPER_HOSTS"], timeout_ms=10_000)) as holder:  # Its session stays open.
        assert holder.call(*create(f"/{name}/held", EPHEMERAL))[0] == 0
    return list(stat)


def write_cloud_storage(clients, name):
    with cloud_storage(clients) as client:
        bucket = client.create_bucket(f"{name}-cloud")
        report = bucket.blob("report")
        report.upload_from_string(b"old")
        report.upload_from_string(BINARY, "image/png")
        report.metadata = {"team": "shop"}
        report.patch()
        url = bucket.blob("resumed").create_resumable_upload_session(size=len(LARGE))
    path = url.removeprefix(clients.env["STORAGE_EMULATOR_HOST"])
    assert upload_chunk(clients, path, 0, UPLOADED_BYTES) in (200, 308)
    return {"versions": [report.generation, report.metageneration, report.crc32c], "upload": path}


def write_mongodb_indexes(clients, name):
    with pymongo.MongoClient(clients.env["MONGODB_URI"]) as client:
        places = client[f"{name}-maps"].places
        places.create_index("name", unique=True, collation=IGNORE_CASE)
        places.create_index([("about", "text")])
        places.create_index([("at", "2dsphere")])
        with places.watch() as changes:
            for place in ("Graz", "Linz"):
                point = {"type": "Point", "coordinates": [15, 47 if place == "Graz" else 48]}
                places.insert_one({"_id": place, "name": place, "about": f"The bridges of {place}", "at": point})
            return next(changes)["_id"]


def write_newer_types(clients, name):
    clients.redis(0).hset(f"fields:{name}", mapping={"brief": 1, "lasting": 2})
    clients.redis(0).hexpire(f"fields:{name}", NINE_YEARS_S, "brief")
    with base.cassandra(clients) as session:
        session.execute(f"CREATE TYPE {name}.address (city text, zip int)")
        session.execute(f"CREATE TABLE {name}.homes (id int PRIMARY KEY, home frozen<address>)")
        session.execute(f"INSERT INTO {name}.homes (id, home) VALUES (1, {{city: 'Graz', zip: 8010}})")
    with base.graph(clients, f"{name}-times") as run:
        run("CREATE (:Event {on: date('2020-02-03'), lasts: duration('P1DT2H')})")
    clients.search.indices.create(index=f"{name}-logs", mappings={"properties": {"client": {"type": "ip"}}})
    clients.search.index(index=f"{name}-logs", id="1", document={"client": "192.0.2.1"}, refresh=True)
    kinesis, stream = base.aws(clients, "kinesis"), {"StreamName": f"{name}-split"}
    kinesis.create_stream(**stream, ShardCount=1)
    kinesis.split_shard(**stream, ShardToSplit="shardId-000000000000", NewStartingHashKey="1000")
    return kinesis.list_shards(**stream)["Shards"]


def write_generation(clients, name):
    """Write every kind of data. Return the values that the cluster chose, by service."""
    written = write_older_data(clients, name)
    writers = (write_newer_types, write_mongodb_indexes, write_cloud_storage, write_zookeeper)
    return written | {writer.__name__.removeprefix("write_"): writer(clients, name) for writer in writers}


if __name__ == "__main__":
    base.write_generation = write_generation
    base.main(Path(sys.argv[1]))
