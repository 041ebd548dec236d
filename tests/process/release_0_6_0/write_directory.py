"""Write `directory.tar.xz`, `cluster.backup`, `written.json` and `options.tar.xz` with commit 9a5c75f0.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_directory.py OUTPUT_FOLDER`.

0.6.0 added no service, so the first three have the data of `release_0_4_0/write_directory.py`. The last has what it was
the first to store: the setting `sql_superuser`, and MongoDB's validators, views, hidden indexes and renames.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from pymongo import MongoClient

from tenfold import SyncLocalCluster
from tests.process.release_0_2_0.write_directory import portable
from tests.process.release_0_3_0 import write_directory as base
from tests.process.release_0_4_0 import write_directory as older


def write_options(home):
    with SyncLocalCluster(nodes=1, shards=1, dir=home, sql_superuser=True) as cluster:
        with MongoClient(cluster.env()["MONGODB_URI"]) as mongo:
            drafts = mongo.shop.create_collection("drafts", validator={"total": {"$gt": 0}})
            drafts.insert_many([{"_id": 1, "total": 5}, {"_id": 2, "total": 50}])
            drafts.create_index("total", hidden=True, background=True)
            drafts.rename("orders")
            mongo.shop.create_collection("large", viewOn="orders", pipeline=[{"$match": {"total": {"$gt": 10}}}])
        cluster.kill("n1")


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        write_options(home)
        with tarfile.open(output / "options.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)
    base.write_generation = older.write_generation
    base.main(output)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
