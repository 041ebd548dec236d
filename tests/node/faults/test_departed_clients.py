"""Over a real connection, a read ends when its client has left, and a write completes."""

import asyncio
import socket
import time
from contextlib import suppress

import pytest

from tenfold.cluster.errors import Overloaded
from tenfold.node.faults.hook import RequestHook
from tenfold.node.faults.pipeline import Failure, Pipeline
from tenfold.node.protocols.endpoints.stream_server import StreamConnection, StreamServer
from tenfold.node.protocols.http.server import Response, serve
from tenfold.node.replication.admission import Admission
from tenfold.node.replication.slices import TimeSlices
from tests.waiting import until


class Store(Pipeline):
    """A call is the name of a Redis command. It runs until `may_finish` is set."""

    def __init__(self):
        self.hook = RequestHook("redis", admission=Admission(TimeSlices(time.monotonic), time.monotonic, lambda: None))
        self.may_finish = asyncio.Event()
        self.running, self.finished = set(), []

    def operation_of(self, call):
        return call

    async def admit(self, call):
        pass

    async def run(self, call):
        self.running.add(call)
        try:
            await self.may_finish.wait()
            self.finished.append(call)
        finally:
            self.running.remove(call)

    def failure_for(self, call, error):
        return Failure(error, "", "", is_server_failure=True)

    async def answer(self, call, transport):
        with suppress(Overloaded):
            await self.serve(call, transport)


async def serve_http(store, sock):
    async def handle(request):
        await store.answer(request.path[1:], request.connection)
        return Response()

    return await serve(handle, [sock])


async def serve_stream(store, sock):
    class Connection(StreamConnection):
        async def serve(self):
            await store.answer((await self.reader.readline()).split()[1][1:].decode(), self.writer.transport)

    return await StreamServer(Connection).listen([sock])


@pytest.mark.parametrize("start_server", [serve_http, serve_stream])
async def test_a_read_ends_with_its_client_and_a_write_completes(start_server):
    store = Store()
    sock = socket.create_server(("127.0.0.1", 0))
    stop = await start_server(store, sock)
    writers = []
    for command in ("SET", "GET", "LRANGE"):
        _, writer = await asyncio.open_connection(*sock.getsockname())
        writer.write(f"POST /{command} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        writers.append(writer)
    await until(lambda: len(store.running) == 3)
    writers[0].close()
    writers[1].close()
    await until(lambda: "GET" not in store.running)
    store.may_finish.set()
    await until(lambda: not store.running)
    assert sorted(store.finished) == ["LRANGE", "SET"]
    writers[2].close()
    await stop()
