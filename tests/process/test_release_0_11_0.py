"""What 0.11.0 wrote keeps working. test_released_directory.py opens its directory with every service, and its backup.

That release wrote the other files of `release_0_11_0` with `write_backlog.py`, `write_watch.py` and with:

- `tenfold chaos run --workload kv,lock --faults kill --nodes 3 --shards 2 --duration 15s --rate 20 --seed 1`
- `tenfold chaos check history.jsonl --json`, on the history of that run
"""

import shutil

import pytest

from tenfold import Client, LocalCluster, SyncClient, SyncLocalCluster
from tenfold.chaos.watch.ownership import RECORDS, ROOT, Names, Ownership, ProcessId
from tests.process.release_0_11_0 import write_backlog, write_watch
from tests.process.released_reports import check_released_history
from tests.process.releases import folder_of

pytestmark = pytest.mark.long

RELEASE = folder_of("0.11.0")


@pytest.mark.parametrize("folder", [RELEASE, RELEASE / "watch"], ids=["run", "watch"])
def test_its_history_keeps_every_result(folder, tmp_path):
    check_released_history(folder, tmp_path)


def test_what_lies_behind_its_expiry_horizons_stays_absent(tmp_path):
    shutil.unpack_archive(RELEASE / "backlog.tar.xz", tmp_path)
    with SyncLocalCluster(**write_backlog.SIZE, dir=tmp_path) as cluster, SyncClient.from_directory(tmp_path) as client:
        assert [(entry.key, entry.value) for entry in client.kv.scan()] == [(b"lasting", b"stays")]
        assert [lock.name for lock in client.lock.list()] == ["lasting"]
        client.kv.put(write_backlog.EXPIRED[-1], "new", if_version=0)
        client.lock.acquire(write_backlog.EXPIRED[-1])
        cluster.kill(*cluster.nodes)  # A graceful stop would only take longer.


async def test_the_data_of_its_killed_watcher_is_removed(tmp_path):
    shutil.unpack_archive(RELEASE / "watch/abandoned.tar.xz", tmp_path)
    async with LocalCluster(**write_watch.SIZE, dir=tmp_path) as cluster, Client.from_directory(tmp_path) as client:
        (lease,) = [entry.key async for entry in client.kv.scan(prefix=f"{ROOT}/leases/")]
        await client.kv.delete(lease)  # It would expire within a minute.
        assert await client.queue.list()
        ownership = Ownership(client, Names("00000000"), ProcessId("another host", 1, "1"))
        assert (await ownership.remove_abandoned()).watchers == 1
        keys = [entry.key.decode() async for entry in client.kv.scan()]
        assert [key for key in keys if not key.startswith(RECORDS)] == ["mine"]
        assert not [*await client.queue.list(), *await client.stream.list(), *await client.blob.buckets()]
        await cluster.kill(*cluster.nodes)
