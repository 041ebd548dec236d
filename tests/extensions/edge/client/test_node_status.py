"""Asking one node's edge for its status, on in-memory streams."""

import asyncio
from unittest.mock import AsyncMock, Mock

from tenfold.extensions.edge.client import _fetch_status


async def test_the_connection_to_a_silent_node_is_closed(monkeypatch):
    writer = Mock(asyncio.StreamWriter)
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(return_value=(asyncio.StreamReader(), writer)))
    status = await _fetch_status(node="n1", address="127.0.0.1:8080", secret="secret", tls=None)
    assert status["wrong"] == ["The node does not answer: TimeoutError."]
    writer.close.assert_called_once()
