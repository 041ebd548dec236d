"""A cluster of a release is upgraded one node at a time, under load, each in the middle of a Raft snapshot.

A trap (cluster/local/traps.py) freezes the receiver once it has written a chunk, so the transfer cannot end before the
upgrade.
"""

import asyncio
import os
from contextlib import asynccontextmanager

import pytest

from tenfold import Client, LocalCluster
from tenfold.cluster.local.node_client import NodeClient
from tenfold.cluster.local.traps import Trap
from tenfold.cluster.ring.leaders import preferred_voters
from tenfold.proto.gen.node_pb2 import StatusRequest
from tests.process.command import LIMIT_S, run_text
from tests.process.releases import LAST_RELEASE, check_out, run_release
from tests.waiting import until

pytestmark = [pytest.mark.alone, pytest.mark.extended]

SHARD = 1
START_WITH_SHORT_LOGS = """
import asyncio, sys, msgspec
from tenfold import LocalCluster

async def main():
    cluster = LocalCluster(nodes=3, shards=1, dir=sys.argv[1], die_with_parent=False)
    choose = cluster.launcher.choose_settings
    limits = [{"log_entries_kept_max": 64, "snapshot_chunk_bytes": 16384}]
    cluster.launcher.choose_settings = lambda stored: msgspec.structs.replace(choose(stored), node_limits=limits)
    await cluster.up()
    await cluster.close()

asyncio.run(main())
"""
RESTART = """
import asyncio, sys
from tenfold import LocalCluster

asyncio.run(LocalCluster.at(sys.argv[1]).restart(sys.argv[2]))
"""


class MixedCluster:
    """Three nodes, each of which runs either the release in `checkout` or today's code."""

    def __init__(self, local, checkout, node_client):
        self.local = local
        self._checkout = checkout
        self._node_client = node_client

    def old_nodes(self):
        processes = self.local.launcher.processes(self.local.nodes)
        return {node for node in processes if str(self._checkout) in processes[node].environ().get("PYTHONPATH", "")}

    async def status(self, node):
        return await until(lambda: self._node_client.status(self.local.launcher.address(node)))

    async def replica(self, node):
        return data_replica(await self.status(node))

    async def wait_for_replica(self, node, condition):
        async def holds():
            return condition(await self.replica(node))

        await until(holds)

    async def freeze_in_snapshot(self, sender, receiver):
        """Let an old node fall behind both other logs, and freeze it while it receives a snapshot from `sender`."""
        await self.wait_for_replica(sender, lambda replica: replica.role == "leader")
        await self.local.stop(receiver)
        last_index = (await self.replica(sender)).last_index
        for node in set(self.local.nodes) - {receiver}:
            await self.wait_for_replica(node, lambda replica: replica.base_index > last_index)
        trap = Trap(self.local.layout.node_directory(receiver), "install.chunk")
        await asyncio.to_thread(run_release, self._checkout, "-c", RESTART, self.local.directory, receiver)
        await until(lambda: trap.has_sprung)
        states = {progress.node: progress.state for progress in (await self.replica(sender)).progress}
        assert states[receiver] == "snapshot"

    async def wait_for_installation(self, node):
        async def has_installed():
            return (await self.status(node)).counters["snapshots_installed"]

        await until(has_installed)

    async def check_replicas_are_equal(self):
        async def replicas_at_one_index():
            request = StatusRequest(digests=True)
            addresses = self.local.addresses.values()
            calls = (self._node_client.call(address, "Status", request, LIMIT_S) for address in addresses)
            replicas = [data_replica(reply) for reply in await asyncio.gather(*calls)]
            return len({replica.applied_index for replica in replicas}) == 1 and replicas

        first, second, third = await until(replicas_at_one_index)
        assert first.digest == second.digest == third.digest != 0


def data_replica(status):
    (replica,) = (replica for replica in status.replicas if replica.shard == SHARD)
    assert not replica.quarantine
    return replica


@pytest.fixture(params=[LAST_RELEASE, "0.10.0", "0.9.0"])
async def cluster(request, tmp_path):
    """0.10.0 is the last release without fingerprints, and 0.9.0 the last whose snapshot streams have only CRC-32."""
    checkout = check_out(request.param, tmp_path)
    directory = tmp_path / "cluster"
    try:
        run_release(checkout, "-c", START_WITH_SHORT_LOGS, directory)
        local, node_client = LocalCluster.at(directory), NodeClient()
        yield MixedCluster(local, checkout, node_client)
        await node_client.close()
        await local.close()
    finally:
        run_text(directory, "down")


@asynccontextmanager
async def under_load(cluster, client, prefix):
    """Increment counters during the block. No increment may fail, be lost or count twice, on any replica."""
    ended = asyncio.Event()

    async def count(key):
        total = 0
        while not ended.is_set():
            await client.kv.increment(key)
            total += 1
            assert int((await client.kv.get(key)).value) == total

    async with asyncio.TaskGroup() as callers:
        for number in range(4):
            callers.create_task(count(f"{prefix}/{number}"))
        yield
        ended.set()
    await cluster.check_replicas_are_equal()


async def test_each_node_is_upgraded_while_it_sends_or_receives_a_snapshot(cluster):
    local = cluster.local
    shard_map = await local.shard_map()
    leader, first, last = (voter.node for voter in preferred_voters(shard_map, shard_map.shards[SHARD]))
    values = {f"value/{number}": os.urandom(16_000) for number in range(100)}  # This is several windows of chunks.
    async with Client(local.addresses, deadline_s=LIMIT_S) as client:
        await asyncio.gather(*(client.kv.put(key, value) for key, value in values.items()))

        async with under_load(cluster, client, "old to new"):
            await cluster.freeze_in_snapshot(leader, first)
            await local.kill(first)
            await local.restart(first)
            await cluster.wait_for_installation(first)
            assert cluster.old_nodes() == {leader, last}

        async with under_load(cluster, client, "new to old"):
            await cluster.freeze_in_snapshot(leader, last)
            base_index = (await cluster.replica(leader)).base_index
            assert await local.restart(leader) == [], "the transfer must not keep its sender from stopping"
            # A node starts with the whole log on its disk, from which the receiver could catch up without a snapshot.
            await cluster.wait_for_replica(leader, lambda replica: replica.base_index >= base_index)
            await local.resume(last)
            await cluster.wait_for_installation(last)
            assert cluster.old_nodes() == {last}

        async with under_load(cluster, client, "new to new"):
            await cluster.freeze_in_snapshot(leader, last)
            await local.kill(last)
            await local.restart(last)
            await cluster.wait_for_installation(last)
            assert cluster.old_nodes() == set()

        assert {key: (await client.kv.get(key)).value for key in values} == values
