"""Which nodes a new leader asks for the keys that are only in memory."""

from random import Random
from unittest.mock import AsyncMock, MagicMock

from tenfold.node.engines.cache.sharding import leader_table


async def test_a_stopping_node_is_asked_although_its_raft_stream_has_ended(monkeypatch):
    monkeypatch.setattr(leader_table, "ShardState", lambda *_: AsyncMock(term=2))
    host = MagicMock()
    host.node.ports.random = Random(1)
    host.node.config.node = "n1"
    host.node.shards.data_shards = 1
    host.node.peers.up.return_value = ["n2"]
    table = leader_table.LeaderTable(host)
    table.links = dict.fromkeys(["n2", "n3"])
    table._fetch_keys = AsyncMock(return_value=0)
    replica = MagicMock(previous_terms={2: 1}, core=MagicMock(term=2))
    host.node.shards.replicas = {1: replica}
    table._takeovers[1] = table.spawn(table._take_over(1, replica))
    await table._takeovers[1]
    assert [call.args[0] for call in table._fetch_keys.call_args_list] == ["n1", "n2", "n3"]
