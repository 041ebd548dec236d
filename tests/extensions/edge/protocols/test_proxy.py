"""The proxy: rejected requests, limits, timeouts, retries, forwarding headers, TCP ports and stopping."""

import asyncio
import json
import os
import socket
import threading
from contextlib import suppress
from time import monotonic

import pytest
import uvloop

from tenfold.cluster.local.free_ports import free_ports
from tenfold.extensions.edge.engine.balance import FAILURES_TO_EJECT
from tenfold.extensions.edge.protocols.edge.monitor import PROGRESS_BYTES_MIN, PROGRESS_INTERVAL_S, sweep
from tests.extensions.edge.protocols.harness import Harness, HttpClient, Origin, bound_socket, client_for, wait_until

GET = "GET /api HTTP/1.1"
POST = "POST /api HTTP/1.1"
CHUNKED = "transfer-encoding: chunked"
LAST_CHUNK = b"0\r\n\r\n"


def raw_request(line=GET, *headers, host="localhost", body=b""):
    lines = [line, *([f"host: {host}"] if host else []), *headers, "", ""]
    return "\r\n".join(lines).encode() + body


REJECTED_REQUESTS = {
    400: [
        raw_request(host=""),
        raw_request(GET, "host: b"),
        raw_request(host="a, b"),
        raw_request(host="a/b"),
        raw_request(host="x@localhost"),
        raw_request("GET /api#a HTTP/1.1"),
        raw_request("GET ftp://localhost/api HTTP/1.1"),
        raw_request("GET /api HTTP/0.9"),
        raw_request("GET /api HTTP/2.0"),
        raw_request("CONNECT localhost:80 HTTP/1.1"),
        raw_request(POST, "transfer-encoding: gzip, chunked", body=LAST_CHUNK),
        raw_request(POST, "transfer-encoding: identity, chunked", body=LAST_CHUNK),
        raw_request(POST, CHUNKED, CHUNKED, body=LAST_CHUNK),
        raw_request("POST /api HTTP/1.0", CHUNKED, body=LAST_CHUNK),
        raw_request(POST, "content-length: 1", CHUNKED, body=LAST_CHUNK),
        raw_request(POST, CHUNKED, "content-length: 1", body=LAST_CHUNK),
        raw_request(POST, "content-length: 1", "content-length: 2", body=b"ab"),
        raw_request(POST, "content-length: +1", body=b"a"),
        raw_request(GET, "a: b", " c"),
        raw_request(GET, "a : b"),
        raw_request(GET, "connection: upgrade", "upgrade: websocket", "content-length: 40", body=raw_request()),
        *(
            raw_request(f"GET {path} HTTP/1.1")
            for path in ("/api/../a", "/api/%2e%2E/a", "/api/.%2e", "/api/a%2f..%2fb", "//api")
        ),
    ],
    431: [
        raw_request(GET, "x: " + "x" * 120_000),
        raw_request(GET, *["x: y"] * 200),
        raw_request(f"GET /{'a' * 70_000} HTTP/1.1"),
    ],
    403: [
        raw_request(host="evil.test"),
        raw_request(GET, "origin: http://evil.test"),
        raw_request(GET, "sec-fetch-site: cross-site"),
    ],
}


async def test_ambiguous_and_foreign_requests_reach_no_service():
    async with Harness() as harness:
        for status, messages in REJECTED_REQUESTS.items():
            for message in messages:
                assert (await harness.send(message))[0] == status and not harness.requests, message[:200]
        offer = "connection: upgrade, http2-settings", "upgrade: h2c", "http2-settings: AAMAAABk", "content-length: 60"
        assert (await harness.send(raw_request(POST, *offer, body=raw_request().ljust(60))))[::2] == (200, b"60")
        assert len(harness.requests) == 1, "the body behind an offer of HTTP/2 is a body"
        async with HttpClient(harness) as client:
            client.writer.write(raw_request() + b"GET nonsense\r\n\r\n")
            assert await client.reader.read() == b"", "a malformed request also ends the one before it"
        harness.configure(
            route={"shop": {"host": "shop.test", "services": {"s": 1}}}
        )  # a route makes its host acceptable
        assert (await harness.request("/a", host="shop.test"))[::2] == (200, b"/a")
        assert (await harness.request("http://shop.test/b?c", host="evil.test"))[::2] == (200, b"/b?c")
        harness.configure(service={"s": {"servers": {f"127.0.0.1:{harness.port}": 1}}})
        assert (await harness.request("/api"))[0] == 508, "a route back to the edge ends"


async def test_a_slow_head_or_body_gets_408():
    async with client_for(Origin()) as client, HttpClient(client.harness) as other, asyncio.timeout(5):
        edge = client.harness.edge
        now = monotonic()
        client.writer.write(b"GET /api HTTP/1.1\r\nhost: loc")
        other.writer.write(raw_request("PUT /api HTTP/1.1", "content-length: 9999"))
        for interval in range(3):  # the body arrives fast enough
            expected = {None, interval * PROGRESS_BYTES_MIN}
            await wait_until(
                lambda expected=expected: (
                    {connection.incoming and connection.incoming.body_bytes_received for connection in edge.clients}
                    == expected
                )
            )
            sweep(edge, now + PROGRESS_INTERVAL_S * interval)
            other.writer.write(bytes(PROGRESS_BYTES_MIN))
        assert b" 408 " in await client.reader.readline() and not other.reader._buffer
        for interval in range(3, 6):
            sweep(edge, now + PROGRESS_INTERVAL_S * interval)
        assert b" 408 " in await other.reader.readline()


async def test_bodies_chunk_extensions_and_trailers_have_size_limits():
    async with client_for(Origin()) as client:
        client.harness.configure(route={"r": {"services": {"s": 1}, "body_bytes_max": 100_000}})
        for size, status in ((100_000, 200), (100_001, 413), (3_000_000, 413)):
            for chunked in (False, True):
                async with HttpClient(client.harness) as other:
                    assert (await other.request("POST", size, chunked))[0] == status
        for body_start in (b"1;", b"1\r\na\r\n0\r\nx: "):  # an extension, a trailer
            async with HttpClient(client.harness) as other, asyncio.timeout(5):
                other.writer.write(raw_request(POST, CHUNKED, body=body_start + b"x" * 1_000_000))
                assert b" 431 " in await other.reader.readline()
        (server,) = client.harness.edge.servers.values()
        await wait_until(lambda: not server.active_requests)


async def test_a_failed_post_gets_502_while_it_is_still_sending_and_is_not_retried():
    async with client_for(first := Origin(1), other := Origin(1)) as client:
        assert [(await client.request("POST", 9))[0] for _ in range(3)] == [502, 502, 200]
        assert len(first.requests + other.requests) == 3
    async with client_for(origin := Origin(9)) as client:
        for _ in range(5):
            async with HttpClient(client.harness) as other:
                assert (await other.request("POST", 20_000_000))[0] == 502
        origin.server.close()
        assert [(await client.request("POST", 70_000))[0] for _ in range(2)] == [502] * 2


async def test_an_idempotent_request_is_retried_on_another_server_with_its_whole_body():
    for pooled_connections, chunked in ((0, False), (0, True), (2, False), (2, True)):
        async with client_for(first := Origin(), Origin()) as client:
            for _ in range(pooled_connections):
                await client.request()
            first.aborts_left = 1
            assert [await client.request("PUT", 50_000, chunked) for _ in range(2)] == [(200, b"50000")] * 2
            assert first.aborts_left == 0


async def test_the_timeout_counts_from_the_last_request_byte_and_is_not_retried():
    async with client_for(origin := Origin()) as client, asyncio.timeout(5):
        client.writer.write(raw_request("PUT /api HTTP/1.1", "content-length: 3"))
        await wait_until(lambda: origin.requests)
        (server,) = client.harness.edge.servers.values()
        (connection,) = client.harness.edge.clients
        for part in (b"a", b"b"):
            last_active = connection.queue[0].backend.last_active
            client.writer.write(part)
            await wait_until(lambda last_active=last_active: connection.queue[0].backend.last_active != last_active)
            sweep(client.harness.edge, last_active + 60)
        sweep(client.harness.edge, connection.queue[0].backend.last_active + 60 + 1)
        assert b" 504 " in await client.reader.readline() and len(origin.requests) == 1 and server.active_requests == 0


async def test_retries_are_limited_by_a_budget():
    async with client_for(Origin(9), Origin()) as client:
        client.harness.edge.retry_budget = 1
        statuses = [(await client.request())[0] for _ in range(9)]
        assert statuses[:3] == [200, 200, 502] and statuses.count(200) > 5 and client.harness.edge.retry_budget < 2


async def test_forwarding_headers_name_the_client_and_the_host():
    proxy_headers = "x-forwarded-for: 10.0.0.1\r\nx-forwarded-for: 10.0.0.2\r\n"
    proxy_headers += "x-forwarded-proto: https\r\nx-forwarded-host: shop.test\r\n"
    async with Harness() as harness:
        host = f"localhost:{harness.port}"
        for sent, *expected in (
            ("", f"x-forwarded-host: {host}", f'forwarded: for=127.0.0.1;host="{host}";proto=http'),
            (
                proxy_headers,
                "-for: 10.0.0.1, 10.0.0.2, 127.0.0.1",
                "x-forwarded-proto: https",
                "x-forwarded-host: shop.test",
            ),
            (f"{proxy_headers}cdn-loop: tenfold\r\n", "-for: 10.0.0.1, 10.0.0.2"),  # another node has added its entry
            (
                "connection: authorization, host, x-a\r\nauthorization: b\r\nx-a: c\r\n",
                "authorization: b",
                f"host: {host}",
            ),
        ):
            await harness.request(raw_headers=sent)
            assert [line for line in expected if f"{line}\r\n".encode() not in harness.requests[-1]] == []
        assert b"x-a" not in harness.requests[-1], "it was for the next hop alone"


async def connect_when_open(port):
    """Connect to a TCP port, which opens shortly after the table lists it."""
    while True:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection("127.0.0.1", port)


@pytest.mark.parametrize(("uid_offset", "reply"), [(0, b"welcome"), (1, b"")])
async def test_a_tcp_port_does_not_lend_the_identity_of_an_sql_superuser(monkeypatch, uid_offset, reply):
    def greet(_, writer):
        writer.write(b"welcome")
        writer.close()

    monkeypatch.setattr("os.geteuid", lambda: os.getuid() + uid_offset)
    monkeypatch.setattr("tenfold.cluster.security.closed_clients.kernel_keeps_owner", lambda: False)
    port = free_ports(1)[0]
    async with await asyncio.start_server(greet, "127.0.0.1") as server, Harness() as harness, asyncio.timeout(10):
        harness.edge.tunnels_only_own_user = True
        address = "{}:{}".format(*server.sockets[0].getsockname())
        harness.configure(service={"sql": {"servers": {address: 1}}}, port={port: "sql"})
        reader, writer = await connect_when_open(port)
        assert await reader.read() == reply
        writer.close()


def test_a_tcp_port_relays_both_directions_and_survives_configuration_changes():
    """This runs on uvloop, as nodes do, because uvloop starts reading from a new connection at once."""

    def serve(server):
        for is_last in [False] * 50 + [True]:
            with server.accept()[0] as connection:
                connection.sendall(b"welcome")
                while is_last and (data := connection.recv(100_000)):
                    connection.sendall(data)

    async def main(server, dead):
        port = free_ports(1)[0]
        good, bad = ("{}:{}".format(*sock.getsockname()) for sock in (server, dead))
        async with Harness() as harness, asyncio.timeout(10):
            harness.configure(service={"tcp": {"servers": {bad: 1, good: 1}}}, port={port: "tcp"})
            for _ in range(50):
                reader, writer = await connect_when_open(port)
                assert await reader.read() == b"welcome"
                writer.close()
            reader, writer = await connect_when_open(port)
            assert await reader.readexactly(7) == b"welcome"
            for number in range(3):
                writer.write(data := b"%d" % number * 100_000)
                assert await reader.readexactly(len(data)) == data
                del harness.edge.stored_values[b"{edge}/port/%d" % port]
                harness.configure(service={"tcp": {"servers": {bad: 1}}})
                harness.configure(port={port: "tcp"})
            writer.write_eof()
            assert await reader.read() == b""

    with socket.create_server(("127.0.0.1", 0)) as server, bound_socket() as other:
        threading.Thread(target=serve, args=(server,), daemon=True).start()
        uvloop.run(main(server, other))


async def test_stopping_finishes_active_requests_and_announces_the_close():
    async with client_for(origin := Origin()) as busy, HttpClient(busy.harness) as idle, asyncio.timeout(5):
        busy.writer.write(b"PUT /api HTTP/1.1\r\nhost: localhost\r\ncontent-length: 3\r\n\r\n")
        await wait_until(lambda: origin.requests)
        with socket.create_connection(("127.0.0.1", busy.harness.port)) as late:  # not accepted yet
            stopping = asyncio.create_task(busy.harness.edge.stop())
            late.sendall(b"GET /nowhere HTTP/1.1\r\nhost: localhost\r\n\r\n")
            assert await idle.reader.read() == b""
            busy.writer.write(b"abc")
            busy_response = await busy.reader.read()
            await stopping
            responses = busy_response, late.recv(9999)
        for status, response in zip((b" 200 ", b" 404 "), responses, strict=True):
            assert status in response and b"connection: close" in response


async def test_status_reports_unavailable_servers_and_unusable_configuration():
    async with Harness() as harness:
        harness.configure(service={"t": {"servers": {"a:1": 0}}}, route={"odd": {"services": {"u": 1}}})
        for _ in range(FAILURES_TO_EJECT):
            harness.edge.servers["s", harness.address].record_request(False, monotonic())
        status, _, body = await harness.request("/.tenfold/status")
        resting, *others = json.loads(body)["wrong"]
        assert status == 200 and resting.startswith(f"{harness.address} of s is resting: ")
        assert others == [
            "a:1 of t is draining: its weight is 0.",
            "route/odd answers 503: 'u' is missing or unusable.",
        ]


async def test_a_tracestate_without_a_traceparent_is_dropped():
    async with Harness() as harness:
        await harness.request(tracestate="a=b")
        assert b"traceparent" in harness.requests[0] and b"tracestate" not in harness.requests[0]


async def test_a_connection_is_not_reused_after_a_head_request_whose_body_is_incomplete():
    class EarlyOrigin(Origin):
        async def serve(self, reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
            await reader.read()
            writer.close()

    async with client_for(origin := EarlyOrigin()) as client:
        client.writer.write(raw_request("HEAD /api HTTP/1.1", "content-length: 9"))
        assert (await client.read_response(head_only=True))[0] == 200
        assert not client.harness.edge.servers["s", origin.address].idle_connections


async def test_stopping_serves_the_backlog_even_if_there_is_no_other_client():
    async with Harness() as harness:
        with socket.create_connection(("127.0.0.1", harness.port), timeout=1) as late:  # not accepted yet
            late.sendall(raw_request("GET /nowhere HTTP/1.1"))
            await harness.edge.stop()
            assert b" 404 " in late.recv(9999)
