"""Valid HTTP that the parser alone would refuse, rewritten redirects, health checks and TCP ports."""

import asyncio
import re
import socket
from random import Random
from time import monotonic

import pytest

from tenfold.extensions.edge.protocols.edge import tcp_ports
from tenfold.extensions.edge.protocols.edge.monitor import PROGRESS_INTERVAL_S, sweep
from tests.extensions.edge.protocols.harness import Harness, HttpClient, wait_until

PIPELINE = (
    b"LIST /api/a HTTP/1.1\r\nhost: localhost \r\n\r\n"
    b"BAN /api/b HTTP/1.1\r\nhost: localhost\r\ncontent-length: 12  \r\n\r\n\r\n\r\nLIST \xc3\xa9\n"
    b"\r\nVERSION-CONTROL /api/c HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked \r\n\r\n"
    b"9\r\n\r\n\r\nBAN /\r\n0\r\nx: y\r\n\r\n"
    b"LIST /api/d HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: h2c\r\ncontent-length: 2\r\n\r\nab"
    b"GET /api/\xc3\xa9?\xc3\xbc HTTP/1.1\r\nhost: localhost\r\n\r\n"
)


async def test_extension_methods_and_utf8_targets_pass_however_the_bytes_arrive():
    random = Random(1)
    async with Harness() as harness, HttpClient(harness) as client:
        await wait_until(lambda: harness.edge.clients)
        (connection,) = harness.edge.clients
        for longest in [1, 2, 3, 5, 10_000, *[40] * 20]:
            offset = 0
            while offset < len(PIPELINE):
                size = random.randint(1, longest)
                connection.data_received(PIPELINE[offset : offset + size])
                offset += size
            bodies = [(await client.read_response())[2] for _ in range(5)]
            assert bodies == [b"/api/a", b"12", b"9", b"2", b"/api/%C3%A9?%C3%BC"]
            methods = [head.split()[0] for head in harness.requests[-5:]]
            assert methods == [b"LIST", b"BAN", b"VERSION-CONTROL", b"LIST", b"GET"]


async def test_a_request_line_has_a_syntax_a_size_limit_and_a_deadline():
    async with Harness() as harness:
        for text in (b"\x16\x03\x01", b"delete /api HTTP/1.1\r\n", b"LIST /a b HTTP/1.1\r\n"):
            assert (await harness.send(text))[0] == 400
        assert (await harness.send(b"LIST /" + b"a" * 40_000))[0] == 431
        async with HttpClient(harness) as client:
            client.writer.write(b"LIS")
            await wait_until(lambda: any(connection.partial_line == b"LIS" for connection in harness.edge.clients))
            for elapsed_s in (0, PROGRESS_INTERVAL_S + 1):
                sweep(harness.edge, monotonic() + elapsed_s)
            assert (await client.read_response())[0] == 408


@pytest.mark.parametrize(
    "response",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 2   \r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nKeep-Alive: timeout=5\r\nKeep-Alive: max=9\r\nContent-Length: 2\r\n\r\nok",
        b"HTTP/1.1 200 OK\nContent-Length: 2\n\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked \r\n\r\n2\r\nok\r\n0\r\n\r\n",
    ],
)
async def test_a_loosely_written_response_is_passed_on(response):
    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    async with (
        Harness() as harness,
        await asyncio.start_server(serve, "127.0.0.1") as server,
        HttpClient(harness) as client,
    ):
        harness.configure(service={"s": {"servers": {"{}:{}".format(*server.sockets[0].getsockname()): 1}}})
        client.writer.write(b"GET /api HTTP/1.0\r\n\r\n")
        assert re.fullmatch(rb"HTTP/1.1 200 OK\r\n([^\r\n]+\r\n)*\r\nok", await client.reader.read())


async def test_the_host_of_an_absolute_target_replaces_the_host_header():
    async with Harness() as harness:
        await harness.request("http://a.localhost/api", host="b.localhost")
        assert re.findall(rb"\r\nhost: (.*)\r\n", harness.requests[-1]) == [b"a.localhost"]


@pytest.mark.parametrize(
    ("path", "rewrite", "target", "seen", "prefix", "location", "public"),
    [
        ("/shop", "/", "/shop/docs", "/docs", "/shop", "/docs/", "/shop/docs/"),
        ("/shop", "/", "/sh%6Fp%2Fa%2Fb?c", "/a%2Fb?c", "/sh%6Fp", "docs/", "docs/"),
        ("/shop", "/", "/shop", "/", "/shop", "/shop/docs/", "/shop/docs/"),
        ("/shop", "/", "/shop/", "/", "/shop", "http://SERVER/a?b", "http://localhost/shop/a?b"),
        ("/shop", "/", "/shop/", "/", "/shop", "https://bank.test/a", "https://bank.test/a"),
        ("/u/*", "/v1", "/u/ann/a", "/v1/a", "", "/v1/b", "/u/ann/b"),
        ("/u/*", "/v1", "/u/ann/a", "/v1/a", "", "/v10", "/v10"),
        ("/", "/v1", "/a", "/v1/a", "", "/v1?b", "/?b"),
        ("/", "/v1", "/a", "/v1/a", "", "/v1//bank.test", "/v1//bank.test"),
    ],
)
async def test_a_redirect_behind_a_rewrite_stays_in_its_route(path, rewrite, target, seen, prefix, location, public):
    async with Harness() as harness:
        harness.configure(route={"r": {"path": path, "rewrite": rewrite, "services": {"s": 1}}})
        harness.status, harness.headers = 301, f"location: {location.replace('SERVER', harness.address)}"
        _, headers, body = await harness.request(target, host="localhost")
        assert (body.decode(), headers["location"]) == (seen, public)
        assert "".join(re.findall(r"x-forwarded-prefix: (.*)\r\n", harness.requests[-1].decode())) == prefix


async def test_a_health_check_names_the_server_as_its_host():
    async with Harness() as harness:
        harness.configure(service={"s": {"servers": {harness.address: 1}, "health": "/up"}})
        sweep(harness.edge, int(monotonic()) // 2 * 2)
        await wait_until(lambda: harness.requests)
        assert f"host: {harness.address}\r\n".encode() in harness.requests[0]


async def test_a_port_of_another_program_is_left_to_it_until_it_is_free(monkeypatch):
    monkeypatch.setattr(tcp_ports, "RETRY_S", 0.01)
    async with Harness() as harness:
        with socket.create_server(("127.0.0.1", 0), reuse_port=True) as other:
            harness.port = other.getsockname()[1]
            harness.configure(port={harness.port: "s"})
            await wait_until(lambda: harness.edge.unavailable_ports == {harness.port})
        await wait_until(lambda: not harness.edge.unavailable_ports)
        assert (await harness.request("/tcp"))[::2] == (200, b"/tcp")
