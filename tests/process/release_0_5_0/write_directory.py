"""Write `directory.tar.xz`, `cluster.backup`, `written.json` and `restored.tar.xz` with commit 18d9bf43.

Run it in a checkout of that commit: `PYTHONPATH=. python PATH/write_directory.py OUTPUT_FOLDER`.

0.5.0 added no service, so the first three have the data of `release_0_4_0/write_directory.py`. It added the log entries
that restore a snapshot. Only a cluster of one node writes those, so they have a directory of their own.
"""

import asyncio
import sys
import tarfile
import tempfile
from pathlib import Path

from tenfold import Client, LocalCluster
from tests.process.release_0_2_0.write_directory import BINARY, portable
from tests.process.release_0_3_0 import write_directory as base
from tests.process.release_0_4_0 import write_directory as older


async def write_restored_directory(home):
    """Restore a snapshot and kill the node, so that the next start has to apply the restore's entries from the log."""
    async with LocalCluster(nodes=1, shards=1, dir=home) as cluster, Client.from_directory(home) as client:
        await client.kv.put("saved", BINARY)
        await client.queue.create("jobs")
        await client.queue.send("jobs", "saved")
        await client.stream.create("log")
        await client.stream.produce("log", b"saved")
        snapshot = await cluster.snapshot()
        await client.kv.put("saved", "overwritten")
        await client.kv.put("discarded", "discarded")
        await client.queue.send("jobs", "discarded")
        await client.stream.produce("log", b"discarded")
        await cluster.restore(snapshot)
        await client.kv.put("later", "stays")
        await cluster.kill("n1")


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        asyncio.run(write_restored_directory(home))
        with tarfile.open(output / "restored.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)
    base.write_generation = older.write_generation
    base.main(output)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
