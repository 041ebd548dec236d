"""The login and the memory limit of connections, over shards in memory."""

import asyncio
import io
import socket
from contextlib import asynccontextmanager, closing

import pytest
from cassandra import ConsistencyLevel, protocol

from tenfold.cluster.protocols import ProtocolSettings
from tenfold.extensions.cassandra.protocols.cassandra import endpoint, wire
from tenfold.extensions.cassandra.protocols.cassandra.errors import ErrorCode
from tenfold.extensions.cassandra.protocols.cassandra.wire import Opcode

STARTUP = protocol.StartupMessage("3.4.5", {})
BUFFER_BYTES = 64 << 10
ROW_BYTES = 100_000


class Peer:
    """A client's connection. It reads only when it is asked to."""

    def __init__(self, address):
        self._socket = socket.socket()
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        self._socket.connect(address)
        self._socket.setblocking(False)
        self.close = self._socket.close

    async def send(self, message, version=4):
        body = io.BytesIO()
        message.send_body(body, 4)
        frame = wire.HEADER.pack(version, 0, 1, message.opcode, body.tell()) + body.getvalue()
        await asyncio.get_running_loop().sock_sendall(self._socket, frame)

    async def ask(self, message):
        """Return the response's opcode, or the code of its error."""
        await self.send(message)
        _, opcode, body = await self.receive()
        return ErrorCode(int.from_bytes(body[:4])) if opcode == Opcode.ERROR else Opcode(opcode)

    async def receive(self):
        version, _, _, opcode, size = wire.HEADER.unpack(await self._read(wire.HEADER.size))
        return version, opcode, await self._read(size)

    async def _read(self, size):
        data = b""
        while len(data) < size:
            chunk = await asyncio.get_running_loop().sock_recv(self._socket, size - len(data))
            assert chunk, "the server closed the connection"
            data += chunk
        return data


@asynccontextmanager
async def two_peers(node, secret=""):
    listener = socket.create_server(("127.0.0.1", 0))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
    stop = await endpoint.CassandraServer(node.service, ProtocolSettings(secret=secret)).listen([listener])
    try:
        with closing(Peer(listener.getsockname())) as first, closing(Peer(listener.getsockname())) as second:
            async with asyncio.timeout(60):
                yield first, second
    finally:
        await stop()


def query(text):
    return protocol.QueryMessage(text, ConsistencyLevel.QUORUM)


@pytest.mark.parametrize(("offered", "answered"), [(5, 0x85), (66, 0x84)])
async def test_another_version_is_refused_in_a_frame_that_drivers_read(node, offered, answered):
    async with two_peers(node) as (peer, _):
        await peer.send(protocol.OptionsMessage(), offered)
        version, opcode, body = await peer.receive()
    assert (version, opcode) == (answered, Opcode.ERROR)
    assert b"Invalid or unsupported protocol version" in body


async def test_the_own_user_must_log_in_and_a_wrong_password_is_refused(node):
    async with two_peers(node, secret="right") as (owner, stranger):
        assert [await peer.ask(STARTUP) for peer in (owner, stranger)] == [Opcode.AUTHENTICATE] * 2
        assert await stranger.ask(query("USE ks")) is ErrorCode.PROTOCOL_ERROR
        assert await stranger.ask(protocol.AuthResponseMessage(b"\0tenfold\0wrong")) is ErrorCode.BAD_CREDENTIALS
        assert await owner.ask(protocol.AuthResponseMessage(b"\0tenfold\0right")) is Opcode.AUTH_SUCCESS
        assert await owner.ask(query("USE ks")) is Opcode.RESULT


@pytest.mark.parametrize("ending", ["close", "timeout"])
async def test_unsent_responses_count_against_the_memory_of_the_node(node, monkeypatch, ending):
    await node.run(
        "CREATE TABLE t (p int PRIMARY KEY, v text)", f"INSERT INTO t (p, v) VALUES (1, '{'x' * ROW_BYTES}')"
    )
    large = query(f"SELECT {', '.join('v' * 10)} FROM ks.t")
    pool = node.service.memory_pool
    pool.bytes_max = 20 * ROW_BYTES
    if ending == "timeout":
        monkeypatch.setattr(endpoint, "SEND_TIMEOUT_S", 0.05)
    async with two_peers(node) as (stalled, other):
        assert [await peer.ask(STARTUP) for peer in (stalled, other)] == [Opcode.READY] * 2
        await stalled.send(large)
        while pool.used_bytes < 10 * ROW_BYTES:
            await asyncio.sleep(0)
        if ending == "close":
            assert await other.ask(large) is ErrorCode.OVERLOADED
            assert await other.ask(query("INSERT INTO ks.t (p) VALUES (2)")) is Opcode.RESULT
            stalled.close()
        while pool.used_bytes:
            await asyncio.sleep(0.001)
        monkeypatch.undo()
        assert await other.ask(large) is Opcode.RESULT
