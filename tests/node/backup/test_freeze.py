"""A freeze shows all shards at one instant, even if its requests reach the nodes at different times."""

import asyncio
import itertools
from dataclasses import replace

import pytest

from tenfold.node.backup.freeze import PAUSES_S, freeze
from tests.node.cluster_world import CLUSTER_ID, FAST, ClusterWorld

pytestmark = pytest.mark.virtual_time

SHARDS = 6
LIMITS = replace(FAST, tick_ms=200, node_heartbeat_ms=1000)
"""The pauses of these tests are too short for an election."""


class SlowChannel:
    """A channel whose `Freeze` request is late."""

    def __init__(self, channel, delay_s):
        self.call = channel.call
        self._channel = channel
        self._delay_s = delay_s

    async def replies(self, service, method, request):
        if method == "Freeze":
            await asyncio.sleep(self._delay_s)
        async for reply in self._channel.replies(service, method, request):
            yield reply


async def write_in_sequence(world, acknowledged):
    """Write one key after the other, and append each to `acknowledged`."""
    for number in itertools.count():
        key = b"key %d;" % number
        assert (await world.put(key, b"value")).code == 0
        acknowledged.append(key)
        await world.advance_time(0.02)


@pytest.mark.parametrize("delay_s", [0.3, PAUSES_S[0] + 0.2], ids=["within the first pause", "after it"])
async def test_a_frozen_cluster_has_every_write_up_to_some_point_and_none_after_it(delay_s):
    async with ClusterWorld(shards=SHARDS, limits=LIMITS) as world:
        leaders = [(await world.wait_for_leader(shard)).config.node for shard in range(1, SHARDS + 1)]
        assert len(set(leaders)) > 1
        # The shards of the slow node keep a majority, so they go on committing unless the others stay paused.
        dial = world.dial(world.process("backup"))
        channels = {node: dial(address) for node, address in world.addresses.items()}
        channels[leaders[0]] = SlowChannel(channels[leaders[0]], delay_s)
        acknowledged = []
        writer = asyncio.create_task(write_in_sequence(world, acknowledged))
        await world.until(lambda: len(acknowledged) >= 10, "writes are acknowledged")
        count_before = len(acknowledged)
        counts_in_pause = []

        async def note_count():
            await asyncio.sleep(0.1)  # Time for several writes, if the nodes were not paused.
            counts_in_pause.append(len(acknowledged))

        async with freeze(CLUSTER_ID, SHARDS, channels, during_pause=note_count) as frozen:
            count_after = len(acknowledged)
            await world.until(lambda: len(acknowledged) >= count_after + 10, "writes continue")
            content = b"".join([pairs for shard in frozen.shards async for pairs in frozen.read_shard(shard)])
        writer.cancel()
        copied = [key for key in acknowledged if key in content]
        assert copied == acknowledged[: len(copied)]
        assert count_before <= len(copied) <= count_after + 1
        assert counts_in_pause[-1] <= len(copied) <= counts_in_pause[-1] + 1
