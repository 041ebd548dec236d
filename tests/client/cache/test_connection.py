"""The connection pool of the cache client, on in-memory streams."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.client.cache.connection import ConnectionPool
from tenfold.cluster.errors import TenfoldError


@pytest.mark.parametrize(
    ("reply", "failure"), [(b"-WRONGPASS invalid password\r\n", TenfoldError), (b"", TimeoutError)]
)
async def test_a_connection_is_closed_if_its_handshake_fails(reply, failure, monkeypatch):
    reader = asyncio.StreamReader()
    reader.feed_data(reply)
    writer = Mock(asyncio.StreamWriter)
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(return_value=(reader, writer)))
    environment = Mock(return_value=["redis://127.0.0.1"])
    context = SimpleNamespace(environment=environment, tasks=Mock(close_hooks={}), tls_for=Mock(return_value=None))
    with pytest.raises(failure):
        async with ConnectionPool(context).borrow(0):
            pytest.fail("the handshake succeeded")
    writer.close.assert_called_once()
