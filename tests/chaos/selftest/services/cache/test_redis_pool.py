"""The connection pool of the Redis workloads, on in-memory streams."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tenfold.chaos.selftest.workloads.generic.redis_pool import ConnectionPool
from tenfold.cluster.errors import TenfoldError

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize(
    ("reply", "failure"), [(b"-WRONGPASS invalid password\r\n", TenfoldError), (b"", TimeoutError)]
)
async def test_a_connection_is_closed_if_its_handshake_fails(reply, failure):
    transport = Mock(asyncio.Transport)

    async def connect(protocol, host, port, tls):
        protocol.data_received(reply)
        return transport

    environment = Mock(return_value=["redis://127.0.0.1"])
    context = SimpleNamespace(environment=environment, tasks=Mock(), tls_for=Mock(return_value=None), connect=connect)
    with pytest.raises(failure):
        async with ConnectionPool(context).borrow(0):
            pytest.fail("the handshake succeeded")
    transport.close.assert_called_once()


@pytest.mark.parametrize(("error", "is_retried"), [(b"CLUSTERDOWN", True), (b"TRYAGAIN", True), (b"WRONGTYPE", False)])
async def test_a_request_that_reached_no_leader_is_retried_on_another_connection(error, is_retried):
    replies = [b"-%b reason\r\n" % error, b":1\r\n"]

    async def connect(protocol, host, port, tls):
        protocol.data_received(b"+OK\r\n" + replies.pop(0))
        return Mock(asyncio.Transport)

    context = Mock(connect=connect, tasks=Mock(), clock=Mock(monotonic=lambda: 0), deadline=lambda _: 10)
    context.environment.return_value = ["redis://127.0.0.1"]
    request = ConnectionPool(context).execute(0, (b"DEL", b"key"))
    if is_retried:
        assert await request == [1]
    else:
        with pytest.raises(TenfoldError, match="WRONGTYPE"):
            await request
