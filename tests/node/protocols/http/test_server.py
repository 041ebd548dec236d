"""The HTTP server that the protocol endpoints share."""

import asyncio
import socket

import pytest
from aiohttp.test_utils import make_mocked_request

from tenfold.node.protocols.http.server import Request, Response, serve
from tests.waiting import until


def test_a_plus_is_a_space_in_the_query_string_but_not_in_the_path():
    request = Request(make_mocked_request("GET", "/a+b/c%20d?q=golden+AND+ring&sum=1%2B1&two+words&empty=&=x"))
    assert request.path == "/a+b/c%20d"
    assert request.arguments == {"q": "golden AND ring", "sum": "1+1", "two words": "", "empty": ""}


def test_a_repeated_header_keeps_all_its_values():
    headers = [("X-Amz-Object-Attributes", "ETag"), ("x-amz-object-attributes", "ObjectSize")]
    request = Request(make_mocked_request("GET", "/", headers=headers))
    assert request.headers["x-amz-object-attributes"] == "ETag,ObjectSize"


async def test_a_body_that_is_announced_as_too_long_is_refused_before_it_is_requested():
    request = Request(make_mocked_request("PUT", "/", headers={"Content-Length": "11", "Expect": "100-continue"}))
    with pytest.raises(ValueError, match="over 10 bytes"):
        await request.read_body(10)
    assert request.awaits_continue


async def test_a_client_that_disconnects_during_its_upload_is_not_logged_as_an_error(caplog):
    reading = asyncio.Event()

    async def read_all(request):
        reading.set()
        return Response(200, {}, await request.read_body())

    with socket.create_server(("127.0.0.1", 0)) as listening:
        stop = await serve(read_all, [listening])
        _, writer = await asyncio.open_connection(*listening.getsockname())
        writer.write(b"PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\nhalf")
        await asyncio.wait_for(reading.wait(), 30)
        writer.close()
        await writer.wait_closed()
        await stop()
    assert [record.getMessage() for record in caplog.records if record.exc_info] == []


async def test_a_handler_ends_quietly_if_the_process_exits_while_the_server_waits_for_it():
    handlers = []

    async def poll_forever(request):
        handlers.append((asyncio.current_task(), request.connection.get_protocol()))
        await asyncio.Event().wait()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        stop = await serve(poll_forever, [listening])
        _, writer = await asyncio.open_connection(*listening.getsockname())
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        ((handler, connection),) = await until(lambda: handlers)
        stopping = asyncio.create_task(stop())
        await until(lambda: connection._handler_waiter is not None)
        handler.cancel()
        stopping.cancel()
        await asyncio.wait([handler, stopping])
        writer.close()
        await writer.wait_closed()
    assert handler.cancelled()
