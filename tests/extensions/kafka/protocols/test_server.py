"""Kafka connections: every request gets a response, in order, and only a malformed frame closes the connection."""

import asyncio
import socket
import struct
from contextlib import asynccontextmanager

import pytest
from kio.schema.errors import ErrorCode

from tenfold.cluster.formats.record_batches import BatchBuilder
from tenfold.cluster.pieces import run_at_once
from tenfold.extensions.kafka.protocols.kafka.api import Api, Effect
from tenfold.extensions.kafka.protocols.kafka.batches import RECORDS_MAX, check_batch
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.extensions.kafka.protocols.kafka.groups import heartbeat_error, leave_group_error
from tenfold.extensions.kafka.protocols.kafka.messages import ApiKey
from tenfold.extensions.kafka.protocols.kafka.server import FRAME_BYTES_MAX, OTHER_FRAME_BYTES_MAX, KafkaServer
from tenfold.proto.gen.stream_pb2 import StreamRules
from tests.extensions.kafka.protocols.frame_client import Client

HEARTBEAT = ApiKey.HEARTBEAT
LEAVE_GROUP = ApiKey.LEAVE_GROUP
API_VERSIONS = ApiKey.API_VERSIONS
SUCCESS = KafkaError(ErrorCode.none)


@asynccontextmanager
async def serving(heartbeat, leave_group=None):
    """Serve Heartbeat and LeaveGroup with the given handlers. Yields a connected client and the stop function."""
    retriable = ErrorCode.request_timed_out
    server = KafkaServer(
        {
            HEARTBEAT: Api(0, 3, heartbeat, heartbeat_error, retriable),
            LEAVE_GROUP: Api(0, 3, leave_group, leave_group_error, retriable, Effect.PIPELINED_WRITE),
        }
    )
    sock = socket.create_server(("127.0.0.1", 0))
    stop = await server.listen([sock])
    client = Client(*await asyncio.open_connection(*sock.getsockname()))
    async with asyncio.timeout(20):
        yield client, stop
    client.writer.close()
    await stop()


def heartbeat_body(group):
    return struct.pack(">h", len(group)) + group + struct.pack(">ih", 1, 1) + b"m"


async def test_responses_keep_the_order_of_requests_and_a_bug_fails_only_one():
    """That includes unsupported versions, even of ApiVersions, and a very large request of an unknown API."""
    first = asyncio.Event()

    async def heartbeat(request, caller):
        if request.group_id == "first":
            await first.wait()
        elif request.group_id == "buggy":
            raise RuntimeError("a bug in the handler")
        else:
            first.set()
        raise KafkaError(27)

    async with serving(heartbeat) as (client, _):
        unsupported = (HEARTBEAT, 4, b"\1\0\0\0\0\1\0\0"), (API_VERSIONS, 99), (999, 0, bytes(20_000_000))
        groups = [(HEARTBEAT, 0, heartbeat_body(group)) for group in (b"first", b"buggy", b"last")]
        for number, request in enumerate((*groups, *unsupported, (API_VERSIONS, 0))):
            client.send(*request, correlation=number)
        responses = [await client.receive() for _ in range(7)]
    errors = 27, ErrorCode.unknown_server_error, 27, *[ErrorCode.unsupported_version] * 3, 0
    assert [(number, body[:2]) for number, body in responses] == [
        (number, struct.pack(">h", error)) for number, error in enumerate(errors)
    ]


async def test_a_request_sees_the_earlier_writes_of_its_connection():
    """Writes of one API still overlap: here the first ends only after the second has begun."""
    events = []
    both_begun = asyncio.Barrier(2)

    async def write(request, caller):
        await both_begun.wait()
        for _ in range(10):
            await asyncio.sleep(0)
        events.append("write")
        return leave_group_error(request, SUCCESS)

    async def read(request, caller):
        events.append("read")
        return heartbeat_error(request, SUCCESS)

    async with serving(read, write) as (client, _):
        for request in (LEAVE_GROUP, 0, bytes(4)), (LEAVE_GROUP, 0, bytes(4)), (HEARTBEAT, 0, heartbeat_body(b"g")):
            client.send(*request)
        for _ in range(3):
            await client.receive()
    assert events == ["write", "write", "read"]


async def test_a_running_request_is_answered_during_shutdown():
    started = asyncio.Event()
    proceed = asyncio.Event()

    async def heartbeat(request, caller):
        started.set()
        await proceed.wait()
        return heartbeat_error(request, SUCCESS)

    async with serving(heartbeat) as (client, stop):
        client.send(HEARTBEAT, 0, heartbeat_body(b"g"))
        await started.wait()
        stopping = asyncio.ensure_future(stop())
        await asyncio.sleep(0)
        proceed.set()
        assert await client.receive() == (7, b"\0\0")
        await stopping
        assert await client.reader.read() == b""


async def test_a_malformed_frame_closes_only_its_connection():
    """A frame that is too large, and one that is truncated."""
    truncated = struct.pack(">ihhihh", 13, HEARTBEAT, 0, 7, 0, 99) + b"g"
    async with serving(None) as (client, _):
        for sent in (FRAME_BYTES_MAX + 1).to_bytes(4, "big"), truncated:
            other = Client(*await asyncio.open_connection(*client.writer.get_extra_info("peername")))
            other.writer.write(sent)
            with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
                await other.receive()
            other.writer.close()
        client.send(API_VERSIONS, 0)
        assert (await client.receive())[0] == 7


async def test_a_large_frame_that_is_not_a_produce_request_is_not_awaited():
    async with asyncio.timeout(30), serving(None) as (client, _):
        client.send(ApiKey.PRODUCE, 0, bytes(OTHER_FRAME_BYTES_MAX))
        assert (await client.receive())[0] == 7
        client.writer.write(struct.pack(">ih", OTHER_FRAME_BYTES_MAX + 1, HEARTBEAT))
        assert await client.reader.read() == b""


def test_a_batch_of_too_many_records_is_refused_by_its_header():
    builder = BatchBuilder()
    builder.count = RECORDS_MAX + 1
    with pytest.raises(KafkaError) as refused:
        run_at_once(check_batch(builder.build(), None, StreamRules(needs_key=True)))
    assert refused.value.code == ErrorCode.message_too_large
