"""grpc.aio's engine outlives every channel, since its end may hang the process."""

import gc
import threading

from tenfold.client.client import Client
from tenfold.client.sync import SyncClient
from tenfold.cluster.errors import Code
from tenfold.cluster.wire.channel import dial
from tests.cluster.wire.forked_child import error_in_forked_child
from tests.refused import refused

POLLER = "_poll_wrapper"


async def test_the_engine_outlives_its_last_channel():
    channel = dial("127.0.0.1:1")
    channel._multicallable("Node", "Status")  # The channel of gRPC is created only when a call needs it.
    await channel.close()
    del channel
    gc.collect()
    assert [thread for thread in threading.enumerate() if POLLER in thread.name]


async def test_client_in_a_forked_process_fails_at_once():
    await dial("127.0.0.1:1").close()
    assert error_in_forked_child(SyncClient("127.0.0.1:1").__enter__).startswith(
        "client: cannot be used in a process forked"
    )


async def test_unreachable_node_gives_a_clear_error():
    """The error arrives within the deadline, without a gRPC traceback."""
    expected = r"^no node could be reached at 127\.0\.0\.1:1 \(.+\); run `tenfold status`"
    with refused(Code.UNREACHABLE, expected):
        async with Client(["127.0.0.1:1"], deadline_s=0.3, dial=dial):
            pass
