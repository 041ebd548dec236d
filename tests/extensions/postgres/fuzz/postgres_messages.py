"""The Postgres proxy. The input is read both as a client's first bytes and as a server's responses.

No exception escapes from a connection. What the proxy makes of a stream does not depend on how the network cuts it, and
a startup message means the same after the proxy has encoded it again.
"""

import asyncio
from types import SimpleNamespace

from tenfold.extensions.postgres.engine import wire_messages as messages
from tenfold.extensions.postgres.protocols.postgres.client_connection import (
    CANCEL_REQUEST,
    GSS_REQUEST,
    SSL_REQUEST,
    ClientConnection,
)
from tenfold.extensions.postgres.protocols.postgres.proxy import Proxy, Route
from tenfold.extensions.postgres.protocols.postgres.server_connection import INSPECTED_KINDS, ServerConnection
from tests.fuzz.inputs import cut_into_pieces

INPUT_BYTES_MAX = 2048
FINDINGS = {
    "a parameter without a name": b"\0\0\0\x0b\0\3\0\0\0\0\0",
}
DICTIONARY = [
    *(code.to_bytes(4) for code in (CANCEL_REQUEST, GSS_REQUEST, SSL_REQUEST, 8, 10_000, 16_385, 2**32 - 1)),
    *(messages.VERSION_3, b"\0", b"user\0", b"database\0", b"@standby\0", b"COMMIT\0", b"BEGIN\0", b"VFATAL\0"),
]


def seeds():
    startup = messages.encode_startup_message(messages.VERSION_3, {b"user": b"ann", b"database": b"shop@standby"})
    responses = [
        (messages.PARAMETER_STATUS, b"in_hot_standby\0on\0"),
        (messages.COMMAND_COMPLETE, b"BEGIN\0"),
        (messages.READY, b"T"),
        (messages.DATA_ROW, b"\0\1\0\0\0\1x"),
        (messages.NOTICE, b"SWARNING\0Rother\0\0"),
        (messages.COMMAND_COMPLETE, b"COMMIT\0"),
        (messages.ERROR, b"VFATAL\0C57P01\0Mbye\0\0"),
    ]
    return [
        startup,
        (8).to_bytes(4) + SSL_REQUEST.to_bytes(4) + startup,
        (16).to_bytes(4) + CANCEL_REQUEST.to_bytes(4) + bytes(8),
        b"".join(messages.encode(kind, body) for kind, body in responses),
    ]


class Transport:
    """Records what is written, and whether the connection was closed."""

    def __init__(self):
        self.written = b""
        self.closed = False

    def write(self, data):
        self.written += data

    def close(self):
        self.closed = True

    abort = close

    def get_extra_info(self, name):
        """Return None, as a connection without TLS does for `ssl_object`."""

    def is_closing(self):
        return self.closed

    def pause_reading(self):
        """Ignore backpressure, as the inputs are short."""

    resume_reading = pause_reading


class RecordingProxy(Proxy):
    """Has no server, and records the parameters with which a client asks for one."""

    parameters = None

    async def choose_route(self, parameters):
        self.parameters = parameters


def deliver(connection, pieces):
    transport = Transport()
    connection.connection_made(transport)
    for piece in pieces:
        if not transport.closed:
            connection.data_received(piece)
    return transport


async def connect_client(pieces):
    """Return what the client receives, whether it is disconnected, and its startup parameters."""
    proxy = RecordingProxy()
    transport = deliver(ClientConnection(proxy), pieces)
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        if task.done():
            task.result()
        task.cancel()
        await asyncio.wait([task])
    return transport.written, transport.closed, proxy.parameters


def forward_responses(pieces):
    """Return what the client of a standby receives, or None if the proxy ends the session."""
    server = ServerConnection(Proxy(), Route("standby", {}, to_standby=True), barrier=None)
    client = SimpleNamespace(transport=Transport(), dismiss=lambda reason="": None)
    server.attach(client)
    server.can_serve.set_result(True)
    return None if deliver(server, pieces).closed else client.transport.written


def split(pieces):
    splitter = messages.Splitter(INSPECTED_KINDS)
    return [message for piece in pieces for message in splitter.feed(piece)], splitter.between_messages


async def check_streams(data):
    pieces = cut_into_pieces(data)
    outcome = await connect_client([data])
    assert await connect_client(pieces) == outcome
    if (parameters := outcome[2]) is not None:
        assert b"" not in parameters  # to Postgres, an empty name ends the list
        encoded = messages.encode_startup_message(messages.VERSION_3, parameters)
        assert messages.parse_startup_message(encoded) == parameters
    assert split(pieces) == split([data])
    if b"in_hot_standby\0off" not in data:  # a promoted standby would need a barrier, and so a server
        assert forward_responses(pieces) in (data, None)


def check(data):
    asyncio.run(check_streams(data))
