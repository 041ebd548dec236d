"""`tenfold node remove` with dead nodes that have fragments of objects."""

import asyncio
import os

import pytest

from tenfold import Client, LocalCluster
from tests.process.command import run_json, tenfold


@pytest.mark.long
async def test_a_removal_loses_objects_only_on_request_and_can_be_repeated(tmp_path):
    directory = tmp_path / "cluster"
    content = os.urandom(300_000)

    async def run(*words):
        return await asyncio.to_thread(run_json, directory, *words)

    await run("up", "--nodes", 5, "--shards", 1, "--protocols", "none")
    cluster = LocalCluster.at(directory)
    try:
        async with Client.from_directory(directory) as client:
            await client.blob.create("files", coding="4+1")
            await client.blob.put("files", "photo", content)
        holders = {replica.node for replica in (await cluster.shard_map()).shards[1].replicas}
        first, second = sorted(set(cluster.nodes) - holders)
        await cluster.kill(first, second)
        for node in first, second:
            refusal = await asyncio.to_thread(tenfold, "node", "remove", node, "--drain", "--dir", directory)
            assert refusal.returncode == 1 and "files/photo" in str(refusal.stderr)
        await run("up")
        async with Client.from_directory(directory) as client:
            assert await client.blob.get("files", "photo") == content

        await cluster.kill(first, second)
        removed = await run("node", "remove", first, "--drain", "--allow-loss")
        assert removed["lost_objects"] == [{"bucket": "files", "key": "photo", "version": "null"}]
        (fragment,) = (directory / second / "chunks").iterdir()
        fragment.unlink()  # The object is now lost with or without this node.
        await cluster.drain(second)
        await cluster._remove_member(second)  # A command that is killed here leaves the node's directory.
        for _ in range(2):
            await run("node", "remove", second, "--drain")
        assert not (directory / second).exists()
    finally:
        await cluster.close()
        await run("down", "--purge")
