"""A node's own client calls the handler directly, and sees what it would see over a socket."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.node.transport.in_process import InProcessChannel
from tenfold.proto.gen import node_pb2
from tests.refused import refused


@pytest.fixture
def in_process(channel, server):
    return InProcessChannel(channel, server.multiplexed_handlers)


def call(channel, timeout_s=60):
    return channel.call("Node", "Call", node_pb2.CallRequest(), timeout_s=timeout_s)


async def test_a_call_runs_in_the_callers_task_and_other_methods_use_the_connection(in_process, node):
    caller = asyncio.current_task()

    async def handle(request, context):
        assert context.identity.is_admin and 0 < context.remaining_s() <= 60
        return node_pb2.CallReply(epoch=int(asyncio.current_task() is caller))

    node.call = handle
    assert (await call(in_process)).epoch == 1
    status = await in_process.call("Node", "Status", node_pb2.StatusRequest(), timeout_s=60)
    assert status.node.startswith("ipv4:")


@pytest.mark.parametrize(
    ("raised", "code"), [(TenfoldError(Code.WRONG_CLUSTER), Code.WRONG_CLUSTER), (KeyError("a bug"), Code.INTERNAL)]
)
async def test_a_handlers_error_is_a_tenfold_error(in_process, node, raised, code):
    async def handle(request, context):
        raise raised

    node.call = handle
    with refused(code):
        await call(in_process)


async def test_a_call_times_out_and_a_stopped_server_refuses_it(in_process, node, server):
    async def hang(request, context):
        await asyncio.Event().wait()

    node.call = hang
    with pytest.raises(TimeoutError):
        await call(in_process, timeout_s=0.01)
    await server.stop(0)
    with refused(Code.SHUTTING_DOWN):
        await call(in_process)
