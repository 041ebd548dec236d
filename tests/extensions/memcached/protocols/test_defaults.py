"""An option of Memcached at its default value is never refused."""

import asyncio

from tests.extensions.memcached.protocols.memcached_world import MemcachedWorld


async def test_defaults_are_accepted():
    async with asyncio.timeout(60), MemcachedWorld(nodes=1) as world:
        memcached = await world.connect()
        replies = await memcached.send(b"stats detail off", b"flush_all 0", b"verbosity 0", b"delete k 0")
        assert replies == b"OK\r\nOK\r\nOK\r\nNOT_FOUND\r\n"
