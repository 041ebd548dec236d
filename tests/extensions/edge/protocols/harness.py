"""An edge without a cluster, configured directly by the test, with a fake service and a raw HTTP client."""

import asyncio
import json
import socket
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from tenfold.extensions.edge.protocols.edge.server import EdgeServer


def bound_socket():
    """Return a socket that holds a port but does not listen, so connections to it are refused."""
    sock = socket.socket()
    sock.bind(("127.0.0.1", 0))
    return sock


async def wait_until(condition):
    async with asyncio.timeout(5):
        while not condition():
            await asyncio.sleep(0)


class Origin:
    """A fake service. It records the head of each request in `requests`, and responds while `may_respond` is set.

    The response body is `body` if that is set, else the length of the request's body if it has one, else the target.
    The first `aborts_left` requests get their connection reset instead.
    """

    status = 200
    headers = "cache-control: max-age=60\r\naccess-control-allow-origin: null"
    body = b""

    def __init__(self, aborts_left=0):
        self.aborts_left = aborts_left
        self.requests = []
        self.may_respond = asyncio.Event()
        self.may_respond.set()

    async def __aenter__(self):
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", 0)
        self.address = "{}:{}".format(*self.server.sockets[0].getsockname())
        return self

    async def __aexit__(self, *error):
        self.server.close()

    async def serve(self, reader, writer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                self.requests.append(head)
                chunked = b"chunked" in head
                length = int(head.partition(b"content-length: ")[2].split(b"\r\n")[0] or b"0")
                if self.aborts_left:
                    self.aborts_left -= 1
                    if length or chunked:
                        await reader.read(1)  # wait until the body has begun to arrive
                    writer.transport.abort()
                    return
                while chunked and (size := int(await reader.readline(), 16)):
                    length += len(await reader.readexactly(size + 2)) - 2
                await reader.readexactly(2 if chunked else length)
                body = self._response_body(head, length)
                await self.may_respond.wait()
                response = f"HTTP/1.1 {self.status} -\r\n{self.headers}\r\ncontent-length: {len(body)}\r\n\r\n"
                writer.write(response.encode() + body)
        writer.close()

    def _response_body(self, head, length):
        if self.status == 304:
            return b""
        return self.body or (b"%d" % length if length else head.split(b" ")[1])


class Harness(Origin):
    """A fake service `s` and an edge in front of it. The route `r` has the given policies, named p0, p1 and so on."""

    route_path = "/api"

    def __init__(self, *policies, **entries):
        super().__init__()
        self.entries = entries
        self.policies = {f"p{index}": policy for index, policy in enumerate(policies)}

    async def __aenter__(self):
        await super().__aenter__()
        sock = bound_socket()
        self.port = sock.getsockname()[1]
        self.edge = EdgeServer(None, "n1", [sock], b"secret")
        self.cache = self.edge.cache
        service = {"servers": {self.address: 1}}
        route = {"path": self.route_path, "services": {"s": 1}, "policies": list(self.policies)}
        self.configure(service={"s": service}, policy=self.policies, route={"r": route}, **self.entries)
        assert not self.edge.table.problems
        await self.edge.start()
        return self

    async def __aexit__(self, *error):
        await self.edge.stop()
        await super().__aexit__()

    def configure(self, **entries):
        """Store entries, given as `kind={name: value}`, and rebuild the routing table."""
        for kind, values in entries.items():
            for name, value in values.items():
                self.edge.stored_values[f"{{edge}}/{kind}/{name}".encode()] = json.dumps(value).encode(), 1
        self.edge.rebuild_table()

    async def send(self, message, source_ip="", head_only=False):
        """Send raw bytes on a new connection, and return the status, headers and body of the response."""
        async with HttpClient(self, source_ip) as client:
            client.writer.write(message)
            return await client.read_response(head_only)

    async def request(self, path="/api", method="GET", raw_headers="", source_ip="", **headers):
        """Like `send`, for a request with headers such as `x_api_key="1"`, followed by `raw_headers`."""
        headers = {"host": f"localhost:{self.port}"} | headers
        lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
        return await self.send(f"{method} {path} HTTP/1.1\r\n{lines}{raw_headers}\r\n".encode(), source_ip)


class HttpClient:
    """A persistent connection to the edge of a harness."""

    def __init__(self, harness, source_ip=""):
        self.harness = harness
        self.local_address = (source_ip, 0) if source_ip else None

    async def __aenter__(self):
        port = self.harness.port
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", port, local_addr=self.local_address)
        return self

    async def __aexit__(self, *error):
        self.writer.close()

    async def request(self, method="GET", size=0, chunked=False):
        """Send `size` bytes to /api, and return the status and body of the response."""
        if chunked:
            framing = "transfer-encoding: chunked"
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (size, bytes(size))
        else:
            framing = f"content-length: {size}"
            body = bytes(size)
        self.writer.write(f"{method} /api HTTP/1.1\r\nhost: localhost\r\n{framing}\r\n\r\n".encode() + body)
        await self.writer.drain()  # like most clients, which read only after they have sent everything
        status, _, response_body = await self.read_response()
        return status, response_body

    async def read_response(self, head_only=False):
        """Return the status, headers and body of the next response."""
        async with asyncio.timeout(5):
            status_line, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")[:-2]
            headers = {}
            for name, value in (line.split(": ", 1) for line in lines):
                headers[name] = f"{headers[name]}, {value}" if name in headers else value
            body = await self.reader.readexactly(0 if head_only else int(headers.get("content-length", 0)))
            return int(status_line.split(" ")[1]), headers, body


@asynccontextmanager
async def client_for(*origins, **service):
    """Yield a client of an edge whose service has these servers and these other fields."""
    async with Harness() as harness, AsyncExitStack() as stack, HttpClient(harness) as client:
        for origin in origins:
            await stack.enter_async_context(origin)
        harness.configure(service={"s": {"servers": {origin.address: 1 for origin in origins}} | service})
        yield client
