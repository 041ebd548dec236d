"""Write `backlog.tar.xz` with commit 244c92ee: a state with expiry horizons and the fingerprints of terms.

Run it in a checkout of that commit, as docs/internals/formats.md describes.

The node deletes only one expired key and one expired lock in each tick, and is stopped long before it has finished.
"""

import asyncio
import json
import sys
import tarfile
import tempfile
from pathlib import Path

import msgspec

from tenfold import Client, LocalCluster
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.layout import DATA, fingerprints_key
from tenfold.node.storage.rocks_state import STATE_DIRECTORY, RocksState
from tests.process.release_0_2_0.write_directory import NINE_YEARS_S, portable

SIZE = {"nodes": 1, "shards": 1}
EXPIRED = [f"expired-{number}" for number in range(400)]
DAY_S = 86_400


async def write(home):
    cluster = LocalCluster(**SIZE, dir=home, protocols=[])
    choose, limits = cluster.launcher.choose_settings, [{"pulse_keys_max": 1}]
    cluster.launcher.choose_settings = lambda stored: msgspec.structs.replace(choose(stored), node_limits=limits)
    async with cluster, Client.from_directory(home) as client:
        await client.kv.put("lasting", "stays", ttl=NINE_YEARS_S)
        (await client.lock.acquire("lasting", ttl=DAY_S)).abandon()
        for held in await asyncio.gather(*(client.lock.acquire(name, ttl=2) for name in EXPIRED)):
            held.abandon()
        await asyncio.gather(*(client.kv.put(name, "gone", ttl=2) for name in EXPIRED))
        while len([entry async for entry in client.kv.scan()]) > 1 or len(await client.lock.list()) > 1:
            await asyncio.sleep(0.05)


def check_state(folder):
    config = json.loads((folder / "node.json").read_text())
    state = RocksState(folder / STATE_DIRECTORY, Identity(bytes.fromhex(config["cluster_id"]), config["node"]))
    keys = [key for key, _ in state.scan(*DATA)]
    assert sum(key.endswith(b"/~") for key in keys) == 2, "the keys and the locks each have a horizon"
    assert state.get(fingerprints_key(1))
    state.close()


def main(output):
    with tempfile.TemporaryDirectory() as scratch:
        home = Path(scratch) / "cluster"
        asyncio.run(write(home))
        with tarfile.open(output / "backlog.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=portable)
        check_state(home / "n1")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
