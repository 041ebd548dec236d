"""Write `zones.tar.xz` with commit e68c64cb: a cluster in three zones with erasure-coded and copied objects.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_zones.py OUTPUT_FOLDER`.

A fourth node is added and killed at once. That release then leaves some objects *exposed*: one node has the only copies
of two of their three fragments.
"""

import sys
import tarfile
import tempfile
from collections import Counter
from pathlib import Path

from tenfold import SyncClient, SyncLocalCluster
from tests.process.release_0_2_0.write_directory import portable, wait_until

SETTINGS = {
    "zones": ["us", "eu", "ap"],
    "zone_rtt": "us:eu=2ms,us:ap=6ms,eu:ap=4ms",
    "leaders": "eu",
    "election_timeout": "1500ms",
}
NODES = ("n1", "n2", "n3", "n4")
OBJECTS = [*(("coded", f"object-{number}") for number in range(40)), ("copied", "object")]


def content(key):
    """Return bytes that are too many to be stored with the metadata, and that compress well."""
    return b"".join(f"{key}/{part};".encode() * 5000 for part in range(10))


def exposed_chunks(directory):
    """Return the coded chunks that the loss of some node would leave with fewer than two different fragments."""
    files = [(node, file.name) for node in NODES for file in directory.glob(f"{node}/chunks/*+1")]
    chunks = {name.partition(".")[0] for _, name in files}
    exposed = set()
    for lost in NODES:
        remaining = Counter(name.partition(".")[0] for name in {name for node, name in files if node != lost})
        exposed |= {chunk for chunk in chunks if remaining[chunk] < 2}
    return exposed


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        with SyncLocalCluster(nodes=3, shards=2, dir=home, protocols=[], **SETTINGS) as cluster:
            with SyncClient.from_directory(home) as client:
                client.blob.create("coded", coding="2+1")
                client.blob.create("copied")
                for bucket, key in OBJECTS:
                    client.blob.put(bucket, key, content(key))
            cluster.add(zones=["us"])
            cluster.kill("n4")
            wait_until(lambda: len(exposed_chunks(home)) >= 2)
            cluster.kill(*NODES[:3])
        with tarfile.open(output / "zones.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
