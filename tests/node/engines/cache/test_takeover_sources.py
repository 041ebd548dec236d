"""Which nodes a new leader asks for the keys that are only in memory."""

import asyncio
from random import Random
from unittest.mock import AsyncMock, MagicMock

import pytest

from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.errors import RedisError
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.sharding import handover


async def test_a_stopping_node_is_asked_although_its_raft_stream_has_ended(monkeypatch):
    monkeypatch.setattr(handover, "ShardState", lambda *_: AsyncMock(term=2))
    host = MagicMock()
    host.node.ports.random = Random(1)
    host.node.config.node = "n1"
    host.node.shards.data_shards = 1
    host.node.peers.up.return_value = ["n2"]
    engine = CacheEngine(host)
    engine.links.by_node = dict.fromkeys(["n2", "n3"])
    engine.handover._fetch_keys = AsyncMock(return_value=0)
    replica = MagicMock(previous_terms={2: 1}, core=MagicMock(term=2))
    host.node.shards.replicas = {1: replica}
    engine.handover.start_takeover(1, replica)
    await engine.handover.takeover_of(1)
    assert [call.args[0] for call in engine.handover._fetch_keys.call_args_list] == ["n1", "n2", "n3"]


async def test_a_link_to_an_unknown_node_refuses_its_commands_and_ends():
    host = MagicMock(peer_streams=None)
    host.settings.secret = ""
    host.detours.relay_to.return_value = ""
    host.node.ports.random = Random(1)
    host.node.shards.data_shards = 1
    host.node.faults.network.route.return_value = AsyncMock()
    host.node.peers.address_of.side_effect = KeyError
    engine = CacheEngine(host)
    with pytest.raises(RedisError, match="TRYAGAIN"):
        await asyncio.wait_for(engine.links.call_node("removed", Context(), [b"_LEADS"]), 10)
    assert engine.links.by_node == {}
