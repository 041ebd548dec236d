"""The connection pool of the cache client, on in-memory streams."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tenfold.client.cache.connection import ConnectionPool
from tenfold.cluster.errors import TenfoldError


@pytest.mark.parametrize(
    ("reply", "failure"), [(b"-WRONGPASS invalid password\r\n", TenfoldError), (b"", TimeoutError)]
)
async def test_a_connection_is_closed_if_its_handshake_fails(reply, failure):
    transport = Mock(asyncio.Transport)

    async def connect(protocol, host, port, tls):
        protocol.data_received(reply)
        return transport

    environment = Mock(return_value=["redis://127.0.0.1"])
    context = SimpleNamespace(
        environment=environment, tasks=Mock(close_hooks={}), tls_for=Mock(return_value=None), connect=connect
    )
    with pytest.raises(failure):
        async with ConnectionPool(context).borrow(0):
            pytest.fail("the handshake succeeded")
    transport.close.assert_called_once()
