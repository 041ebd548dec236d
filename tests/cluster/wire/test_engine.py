"""grpc.aio's engine outlives every channel, since its end may hang the process."""

import asyncio
import gc
import socket
import threading

import pytest

from tenfold.client.client import Client
from tenfold.client.sync import SyncClient
from tenfold.cluster.errors import Code
from tenfold.cluster.wire.channel import dial
from tenfold.cluster.wire.engine import FORK_EARLIER, LOST_IN_FORK, ensure_started
from tenfold.proto.gen.node_pb2 import StatusRequest
from tests.cluster.wire.forked_child import error_in_forked_child
from tests.refused import refused

POLLER = "_poll_wrapper"


@pytest.fixture
def address():
    """Reserve a port on which nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


async def test_the_engine_outlives_its_last_channel(address):
    channel = dial(address)
    channel._multicallable("Node", "Status")  # The channel of gRPC is created only when a call needs it.
    await channel.close()
    del channel
    gc.collect()
    assert [thread for thread in threading.enumerate() if POLLER in thread.name]


async def test_a_forked_child_that_needs_grpc_is_told_what_to_do(address):
    async def call_with_grpc():
        await dial(address).call("Node", "Status", StatusRequest(), timeout_s=1)

    ensure_started()
    assert error_in_forked_child(lambda: asyncio.run(call_with_grpc())) == f"client: {LOST_IN_FORK}"
    assert FORK_EARLIER in error_in_forked_child(SyncClient(address, deadline_s=0.3).start)


async def test_unreachable_node_gives_a_clear_error(address):
    """The error arrives within the deadline, without a gRPC traceback."""
    expected = rf"^no node could be reached at {address} \(.+\); run `tenfold status`"
    with refused(Code.UNREACHABLE, expected):
        async with Client([address], deadline_s=0.3, dial=dial):
            pass
