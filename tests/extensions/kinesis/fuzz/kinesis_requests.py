"""Kinesis's tokens, and the HTTP/2 connection that carries them. The first byte selects one, and the rest is input.

A token raises only KinesisError, and survives encoding again. No input makes a connection raise an exception, log one,
or leave a request running after the client has gone.
"""

import asyncio
import base64
from contextlib import suppress

from h2.connection import H2Connection
from structlog.testing import capture_logs

from tenfold.extensions.kinesis.protocols.kinesis.errors import KinesisError
from tenfold.extensions.kinesis.protocols.kinesis.tokens import NextToken, ShardIterator, decode_token
from tenfold.node.protocols.http import http2
from tenfold.node.protocols.http.server import Response
from tests.fuzz.inputs import cut_into_pieces

INPUT_BYTES_MAX = 500
BODY_BYTES_MAX = 20
DICTIONARY = [
    b'"ShardIterator"',
    b'"NextToken"',
    b"\0\0\4\3\0\0\0\0\1",
    b"\0\0\4\x08\0\0\0\0\0",
    b"\0\0\x08\7\0\0\0\0\0",
]


def seeds():
    client = H2Connection()
    client.initiate_connection()
    headers = [(":method", "POST"), (":scheme", "http"), (":authority", "localhost"), (":path", "/?a=b")]
    for stream_id in (1, 3):
        client.send_headers(stream_id, [*headers, ("content-length", "2")])
        client.send_data(stream_id, b"{}", end_stream=True)
    tokens = [ShardIterator("rides", 7, 1, 20, 1_700_000_000_000), NextToken("rides", 7, 2)]
    return [b"\1" + client.data_to_send(), *(b"\0" + base64.b64decode(token.encode()) for token in tokens)]


class Transport(asyncio.Transport):
    """Discards what is written."""

    def __init__(self):
        super().__init__()
        self.is_closed = False

    def write(self, data):
        assert not self.is_closed

    def is_closing(self):
        return self.is_closed

    def close(self):
        self.is_closed = True

    abort = close


async def echo(request):
    try:
        return Response(body=await request.read_body(BODY_BYTES_MAX))
    except ValueError:
        return Response(413)


async def check_connection(data):
    server = http2.Server(echo, ())
    connection, transport = server(), Transport()
    connection.connection_made(transport)
    for piece in cut_into_pieces(data):
        if not transport.is_closed:
            connection.data_received(piece)
            await asyncio.sleep(0)
    transport.close()
    connection.connection_lost(None)
    await asyncio.wait_for(asyncio.gather(*server.tasks), 30)


def check_tokens(data):
    for token_type in (ShardIterator, NextToken):
        for text in (base64.b64encode(data).decode(), data.decode(errors="replace")):
            with suppress(KinesisError):
                token = decode_token(text, token_type)
                assert decode_token(token.encode(), token_type) == token


def check(data):
    if data[:1] == b"\0":
        check_tokens(data[1:])
        return
    with capture_logs() as logs:
        asyncio.run(check_connection(data[1:]))
    assert not logs
