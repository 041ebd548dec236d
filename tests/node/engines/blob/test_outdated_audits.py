"""`status` never takes an audit from before a loss for proof of redundancy."""

from types import SimpleNamespace

import pytest

from tenfold.client.cli.cluster.status_view import degraded_objects_text
from tenfold.cluster.formats.chunks import BLOCK_BYTES
from tests.node.blob_cluster import BlobCluster

pytestmark = [pytest.mark.virtual_time, pytest.mark.long]


async def test_redundancy_is_unknown_from_each_loss_until_the_next_audit(tmp_path):
    async with BlobCluster(tmp_path, nodes=3) as world, world.client() as client:

        def status():
            return " ".join(degraded_objects_text([SimpleNamespace(reply=n.status()) for n in world.nodes.values()]))

        async def check_unknown_until(condition):
            assert "in 1 shard is unknown" in status()
            await world.until(lambda: world.leader(1) and "unknown" not in status(), "the audit has run", 60)
            await world.until(condition, "the audit has found the truth", 60)

        await client.blob.create("files")
        assert not status()
        await client.blob.put("files", "key", bytes(BLOCK_BYTES + 1))
        await check_unknown_until(lambda: not status())

        leader = world.leader(1).config.node
        follower = next(name for name in world.names if name != leader)
        chunks = world.tasks[follower].chunks
        chunks._mark_lost("test", *chunks.names)
        await check_unknown_until(lambda: not status())

        await world.crash(follower)
        await check_unknown_until(lambda: status().endswith(f"{follower} does not answer"))

        await world.start(follower)
        await world.until(lambda: follower in world.nodes[leader].peers.up(), "it is connected")
        await check_unknown_until(lambda: not status())

        await world.crash(leader)
        await world.wait_for_leader()
        await check_unknown_until(lambda: status().endswith(f"{leader} does not answer"))
