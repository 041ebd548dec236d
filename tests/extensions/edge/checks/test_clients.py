"""How the edge workload starts."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.extensions.edge.checks.edge import clients


async def test_a_node_whose_edge_never_starts_is_named(monkeypatch):
    monkeypatch.setattr(clients, "EDGE_START_TIMEOUT_S", 0.05)
    monkeypatch.setattr(asyncio, "open_connection", AsyncMock(return_value=(Mock(), Mock())))
    workload = SimpleNamespace(
        _url="http://127.0.0.1:1",
        _process_context=SimpleNamespace(addresses={"n1": "", "n2": ""}),
        _edge_addresses=AsyncMock(return_value={"n1": ""}),
    )
    with pytest.raises(TenfoldError, match=r"did not start .* on n2"):
        await clients.EdgeClients._start_edges(workload)
