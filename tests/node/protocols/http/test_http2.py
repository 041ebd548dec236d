"""HTTP/2 beside HTTP/1.1 on one port, with the client side of the h2 library."""

import asyncio
import json
import socket
from contextlib import asynccontextmanager
from functools import partial
from urllib.parse import urlsplit

import pytest
from aiohttp import ClientSession
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from hyperframe.frame import GoAwayFrame

from tenfold.cluster.protocols import USER
from tenfold.node.faults.ticket import Dropped
from tenfold.node.protocols.http import http2, versions
from tenfold.node.protocols.http.server import Response, serve
from tests.extensions.aws.protocols.local_endpoint import SECRET, running_endpoint

BODY_BYTES_MAX = 3 * http2.WINDOW_BYTES


class Client:
    """One connection. `responses` has the status and the body by stream, or the error code of a reset."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.responses = {}
        self.unfinished = {}

    def start(self, path="/", authority="localhost", **headers):
        stream_id = self.h2.get_next_available_stream_id()
        pseudo_headers = {":method": "POST", ":scheme": "http", ":authority": authority, ":path": path}
        self.h2.send_headers(stream_id, list((pseudo_headers | headers).items()))
        return stream_id

    async def send_body(self, stream_id, body):
        while body:
            size = min(self.h2.local_flow_control_window(stream_id), self.h2.max_outbound_frame_size)
            if size:
                self.h2.send_data(stream_id, body[:size])
                body = body[size:]
            else:
                await self.exchange()
        self.h2.end_stream(stream_id)

    async def exchange(self):
        """Send what is queued, and process the next bytes from the server."""
        self.writer.write(self.h2.data_to_send())
        if not (data := await asyncio.wait_for(self.reader.read(1 << 20), 60)):
            raise ConnectionResetError
        for event in self.h2.receive_data(data):
            match event:
                case events.ResponseReceived():
                    self.unfinished[event.stream_id] = (int(dict(event.headers)[b":status"]), bytearray())
                case events.DataReceived():
                    self.unfinished[event.stream_id][1].extend(event.data)
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case events.StreamEnded():
                    self.responses[event.stream_id] = self.unfinished.pop(event.stream_id)
                case events.StreamReset():
                    self.responses[event.stream_id] = event.error_code

    async def response(self, stream_id):
        while stream_id not in self.responses:
            await self.exchange()
        return self.responses[stream_id]

    async def post(self, body, **head):
        stream_id = self.start(**head)
        await self.send_body(stream_id, body)
        return await self.response(stream_id)


@asynccontextmanager
async def connect(url):
    reader, writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
    try:
        yield Client(reader, writer)
    finally:
        writer.close()


class EchoServer:
    """Returns each request's body. A request for /wait first waits for `release`, and one for /lose gets no reply."""

    async def __aenter__(self):
        self.release = asyncio.Event()
        listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        self.stop = await serve(self._handle, [listener], open_http2=partial(http2.Server, self._handle))
        return self

    async def __aexit__(self, *error):
        self.release.set()
        await self.stop()

    async def _handle(self, request):
        request.cut_mode = request.arguments.get("cut", "")
        if request.path == "/lose":
            request.connection.abort()
            raise Dropped
        if request.path == "/wait":
            await self.release.wait()
        try:
            return Response(body=await request.read_body(BODY_BYTES_MAX))
        except ValueError:
            return Response(413)


async def test_both_versions_share_a_port_and_bodies_may_exceed_the_windows():
    body = bytes(range(256)) * (BODY_BYTES_MAX // 256)
    async with EchoServer() as server, connect(server.url) as client, ClientSession() as session:
        preface = client.h2.data_to_send()
        client.writer.write(preface[:2])
        async with session.post(server.url, data=b"first version") as response:
            assert await response.read() == b"first version"
        client.writer.write(preface[2:])
        assert await client.post(body) == (200, body)


async def test_a_response_is_completed_after_a_graceful_goaway():
    body = b"x" * 200_000  # The client's window is 65,535 bytes.
    async with EchoServer() as server, connect(server.url) as client:
        stream_id = client.start()
        await client.send_body(stream_id, body)
        client.writer.write(client.h2.data_to_send() + GoAwayFrame().serialize())
        assert await client.response(stream_id) == (200, body)


async def test_refused_and_abandoned_requests_leave_the_connection_usable():
    async with EchoServer() as server, connect(server.url) as client:
        too_long = b"x" * (BODY_BYTES_MAX + 1)
        announced = client.start(**{"content-length": str(len(too_long))})
        assert await client.response(announced) == (413, b""), "before any of the body is sent"
        await client.send_body(announced, too_long)
        assert await client.post(too_long) == (413, b"")
        assert (await client.post(b"", authority="rebound.example"))[0] == 403
        assert (await client.post(b"", origin="http://page.example"))[0] == 403
        client.h2.reset_stream(client.start())
        assert await client.post(b"still open") == (200, b"still open")
        with pytest.raises(ConnectionResetError):
            await client.post(b"", path="/lose")


async def test_requests_that_were_reset_count_towards_the_limit_while_their_handlers_run():
    async with EchoServer() as server, connect(server.url) as client:
        for _ in range(http2.REQUESTS_MAX):
            client.h2.reset_stream(client.start("/wait"))
        assert await client.post(b"") == ErrorCodes.REFUSED_STREAM


async def test_refusing_a_request_that_is_already_reset_leaves_the_connection_open():
    async with EchoServer() as server, connect(server.url) as client:
        waiting = client.start("/wait")
        await client.send_body(waiting, b"kept")
        for _ in range(http2.REQUESTS_MAX):  # The last one is beyond the limit.
            client.h2.reset_stream(client.start("/wait"))
        assert await client.post(b"") == ErrorCodes.REFUSED_STREAM
        server.release.set()
        assert await client.response(waiting) == (200, b"kept")


async def test_a_silent_connection_is_closed_before_and_after_its_version_is_known(monkeypatch):
    async with EchoServer() as server:
        for module in (http2, versions):
            monkeypatch.setattr(module, "IDLE_TIMEOUT_S", 0.01)
            async with connect(server.url) as client:
                if module is http2:
                    client.writer.write(client.h2.data_to_send())
                sent_before_closing = await asyncio.wait_for(client.reader.read(), 60)
                assert bool(sent_before_closing) == (module is http2)


async def test_stopping_lets_a_request_finish():
    async with EchoServer() as server, connect(server.url) as client:
        waiting = client.start("/wait")
        await client.send_body(waiting, b"last")
        assert await client.post(b"") == (200, b"")
        stopping = asyncio.create_task(server.stop())
        assert await client.post(b"") == ErrorCodes.REFUSED_STREAM
        server.release.set()
        assert await client.response(waiting) == (200, b"last")
        await stopping


async def test_the_aws_port_accepts_a_signature_over_the_authority():
    class AuthorityAuth(SigV4Auth):
        """Signs as the JavaScript SDK does over HTTP/2."""

        def headers_to_sign(self, request):
            return {
                ":authority" if name == "host" else name: value
                for name, value in super().headers_to_sign(request).items()
            }

        def canonical_headers(self, headers):
            return "\n".join(f"{name}:{value}" for name, value in sorted(headers.items()))

    request = AWSRequest("POST", "http://localhost/", {"X-Amz-Target": "AmazonSQS.Unknown"}, b"{}")
    AuthorityAuth(Credentials(USER, SECRET), "sqs", "us-east-1").add_auth(request)
    assert "SignedHeaders=:authority;x-amz" in request.headers["Authorization"]
    headers = {name.lower(): value for name, value in request.headers.items()}
    async with running_endpoint(SECRET) as url, connect(url) as client:
        for body, changes, expected in [
            (b"{}", {}, "Unknown is not supported"),
            (b"{ }", {}, "signature does not match"),
            (b"{}", {"authority": "127.0.0.1"}, "signature does not match"),
            (b"{}", {"content-type": "application/x-amz-cbor-1.1"}, "CBOR is not supported"),
        ]:
            _, response = await client.post(body, **headers | changes)
            assert expected in json.loads(response)["message"]
        status, response = await client.post(b"", path="/bucket/key")
        assert status == 505 and b"Use HTTP/1.1" in response


@pytest.mark.parametrize("mode", ["reset", "close"])
async def test_a_cut_reply_has_half_of_its_body_and_no_end(mode):
    async with EchoServer() as server, connect(server.url) as client:
        with pytest.raises(ConnectionError):
            await client.post(b"abcdef", path=f"/?cut={mode}")
        if mode == "close":  # A reset may discard what the client has not read.
            assert client.unfinished == {1: (200, b"abc")}
