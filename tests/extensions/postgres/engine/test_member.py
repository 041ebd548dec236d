"""The loop of a node's part in the election ends when it is cancelled."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.extensions.postgres.engine.member import Member

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("passes", range(4))
async def test_a_cancellation_just_after_a_wake_up_ends_the_loop(passes):
    ports = MagicMock()
    ports.clock.monotonic = asyncio.get_running_loop().time
    ports.server = MagicMock(has_crashed=False, stop=AsyncMock())
    member = Member(ports, "secret")
    member._step = AsyncMock(return_value=60)
    member._watch_keys = member._keep_proxy_lease_fresh = member._damage_policy.watch = AsyncMock()
    running = asyncio.create_task(member.run())
    await asyncio.wait([running], timeout=1)

    member.change_secret("another")
    for _ in range(passes):
        await asyncio.sleep(0)
    running.cancel()
    await asyncio.wait([running], timeout=1)
    ports.server.node_exists = False
    assert running.cancelled()
