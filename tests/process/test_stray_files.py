"""Files and folders that a user or a tool leaves in a node's folder do no harm, and are left alone."""

import os

import pytest

from tenfold import Client, LocalCluster

FILES = ("spare.log", "add.log", "notes.tmp", "notes~", ".DS_Store", "OPTIONS-old", os.fsdecode(b"caf\xe9"))
FOLDERS = ("lost+found", "old.log", "old.tmp", "old~1", "OPTIONS-saved")


@pytest.mark.long
async def test_a_node_starts_with_strays_in_every_folder(tmp_path):
    large = os.urandom(2 << 20)
    async with LocalCluster(dir=tmp_path, nodes=1, shards=1) as cluster, Client.from_directory(tmp_path) as client:
        await client.kv.put("key", "value")
        await client.blob.create("bucket")
        await client.blob.put("bucket", "large", large)
        await cluster.kill("n1")
        node = cluster.layout.node_directory("n1")
        for name in ("damaged", "search"):
            (node / name).mkdir(exist_ok=True)
        folders = [node, *node.rglob("*/")]
        for folder in folders:
            for name in FILES:
                (folder / name).write_text("stray")
            for name in FOLDERS:
                (folder / name).mkdir()

        await cluster.restart("n1")

        assert (await client.kv.get("key")).value == b"value"
        assert await client.blob.get("bucket", "large") == large
        assert [folder / name for folder in folders for name in FILES + FOLDERS if not (folder / name).exists()] == []
        assert not (node / "state.damaged").exists()
