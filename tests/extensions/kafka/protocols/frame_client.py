"""A Kafka client that sends single frames."""

import struct


class Client:
    def __init__(self, reader, writer):
        self.reader = reader
        self.writer = writer

    def send(self, key, version, body=b"", correlation=7):
        frame = struct.pack(">hhih", key, version, correlation, 1) + b"c" + body
        self.writer.write(len(frame).to_bytes(4, "big") + frame)

    async def receive(self):
        """Return the correlation id and the body of the next response."""
        size = int.from_bytes(await self.reader.readexactly(4), "big")
        frame = await self.reader.readexactly(size)
        return int.from_bytes(frame[:4], "big"), frame[4:]
