"""Nodes in one process, each with the Memcached and Redis protocols on loopback ports, and a plain client."""

import asyncio

from tests.node.protocols.redis.redis_world import DurableWorld


class Wire:
    """A connection that sends bytes as they are."""

    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    @classmethod
    async def connect(cls, port):
        return cls(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 26))

    async def send(self, *lines):
        """Send lines and return all their replies. A `version` after them marks where those end."""
        self.writer.write(b"".join(line + b"\r\n" for line in (*lines, b"version")))
        replies = await self.reader.readuntil(b"VERSION ")
        await self.reader.readline()
        return replies.removesuffix(b"VERSION ")

    async def send_last(self, *lines):
        """Send lines and return all that arrives until the server closes the connection."""
        self.writer.write(b"".join(line + b"\r\n" for line in lines))
        return await self.reader.read()

    async def fill(self, keys):
        """Store the value `x` under each key."""
        assert await self.send(*(b"set %b 0 0 1 noreply\r\nx" % key for key in keys)) == b""

    async def tokens(self, keys):
        """Return the CAS token of each key that has an item."""
        lines = (await self.send(b"gets " + b" ".join(keys))).splitlines()
        return {line.split()[1]: int(line.split()[4]) for line in lines if line.startswith(b"VALUE ")}

    async def statistics(self):
        lines = (await self.send(b"stats")).decode().splitlines()[:-1]
        return {name: int(figure) for _, name, figure in map(str.split, lines) if figure.isdigit()}


class MemcachedWorld(DurableWorld):
    services = ("redis", "memcached")
    shards = 3

    async def __aenter__(self):
        self.wires = []
        return await super().__aenter__()

    async def __aexit__(self, *error):
        for wire in self.wires:
            wire.writer.close()
        await super().__aexit__(*error)

    async def connect(self, name="n1"):
        self.wires.append(await Wire.connect(self.endpoints[name].ports["memcached"]))
        return self.wires[-1]

    async def skip_time(self, seconds):
        """Move the wall clock of every node forward, and wait until the caches have followed."""
        for node in self.nodes.values():
            offset_ms = node.ports.clock.wall_offset_ms() + seconds * 1000
            node.ports.clock.wall_offset_ms = lambda offset_ms=offset_ms: offset_ms
        target_ms = node.ports.clock.wall_ms()
        await self.until(lambda: all(e.env.clock() >= target_ms for e in self.engines.values()), "the caches follow")
