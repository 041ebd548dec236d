"""Write `placement.tar.xz` and `placement.json` with commit f9aa13a1: a cluster whose first shard map was evened out.

Run it in a checkout of that commit, as docs/internals/formats.md describes.

Founding nodes derive the first map again at every start. With these counts, it differs from the hash ring's lists,
which earlier releases used. The JSON file has the nodes of each shard.
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_2_0.write_directory import portable

SIZE = {"nodes": 4, "shards": 4}
KEYS = [f"user-{number}" for number in range(40)]


def nodes_by_shard(cluster):
    return [[replica.node for replica in shard.replicas] for shard in cluster.shard_map().shards]


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        with SyncLocalCluster(**SIZE, dir=home, protocols=[]) as cluster:
            with SyncClient.from_directory(home) as client:
                for key in KEYS:
                    client.kv.put(key, key)
            (output / "placement.json").write_text(json.dumps(nodes_by_shard(cluster)) + "\n")
            cluster.kill(*cluster.nodes)
        with tarfile.open(output / "placement.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
