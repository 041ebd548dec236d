"""The master keys of a cluster whose node has its directory on another disk, and a backup that needs them."""

import pytest

from tenfold import Client, LocalCluster
from tenfold.cluster.errors import TenfoldError
from tenfold.node.backup.create import create_backup

pytestmark = pytest.mark.long

DATA = b"x" * 200_000


async def test_stray_keys_are_adopted_and_a_backup_names_a_lost_one(tmp_path):
    directory, disk, backup = (tmp_path / name for name in ("cluster", "disk", "backup"))
    keys, twin = directory / "master-keys", directory / "master-keys.twin"
    async with (
        LocalCluster(nodes=1, shards=2, protocols=[], dir=directory) as cluster,
        Client.from_directory(directory, deadline_s=60) as client,
    ):
        await client.blob.create("vault", encrypted=True)
        await client.blob.put("vault", "old", DATA)
        await cluster.stop("n1")
        disk.mkdir()
        (directory / "n1").symlink_to((directory / "n1").rename(disk / "n1"))
        stray = keys.rename(disk / keys.name)  # where 0.8.0 wrote it
        twin.unlink()
        await cluster.restart("n1")
        name, _ = stray.read_text().split()
        stray.unlink()
        assert await client.blob.get("vault", "old") == DATA
        await create_backup(cluster, backup, lambda *_: None)
        complete = backup.read_bytes()

        await cluster.stop("n1")
        twin.unlink()  # as before 0.13.0
        await cluster.restart("n1")
        assert twin.read_bytes() == keys.read_bytes(), "a start writes the twin, although no key is used"
        twin.unlink()

        for lose in (lambda: keys.write_text(f"{name} {'00' * 32}\n"), keys.unlink):
            lose()
            with pytest.raises(TenfoldError, match=f"need the master key {name}"):
                await create_backup(cluster, backup, lambda *_: None)
        assert backup.read_bytes() == complete
