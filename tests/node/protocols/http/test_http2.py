"""HTTP/2 beside HTTP/1.1 on one port, with the client side of the h2 library."""

import asyncio
import socket
from functools import partial

import pytest
from aiohttp import ClientSession
from h2.errors import ErrorCodes
from hyperframe.frame import GoAwayFrame

from tenfold.node.faults.ticket import Dropped
from tenfold.node.protocols.http import http2, versions
from tenfold.node.protocols.http.server import Response, serve
from tests.node.protocols.http.http2_client import connect

BODY_BYTES_MAX = 3 * http2.WINDOW_BYTES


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


@pytest.mark.parametrize("mode", ["reset", "close"])
async def test_a_cut_reply_has_half_of_its_body_and_no_end(mode):
    async with EchoServer() as server, connect(server.url) as client:
        with pytest.raises(ConnectionError):
            await client.post(b"abcdef", path=f"/?cut={mode}")
        if mode == "close":  # A reset may discard what the client has not read.
            assert client.unfinished == {1: (200, b"abc")}
