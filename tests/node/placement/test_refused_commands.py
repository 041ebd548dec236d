"""The metadata leader's loops outlive a refused command."""

from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.meta_pb2 import MetaCommand

pytestmark = pytest.mark.virtual_time

REBALANCE = MetaCommand(set_rebalancing={"on": True})


async def test_the_driver_continues_after_a_refused_command_only_while_it_leads(world):
    leader = await world.wait_for_leader(META_SHARD)
    await world.until(lambda: leader.meta.map is not None, "the map is stored")
    decision = Mock(commands=[MetaCommand(remove_member="n1"), REBALANCE])  # n1 still holds replicas.
    await leader.driver._propose_commands(decision)
    assert leader.meta.map.rebalancing and len(leader.meta.map.members) == 3

    follower = next(node for node in world.nodes.values() if node is not leader)
    follower.meta.propose = AsyncMock(wraps=follower.meta.propose)
    await follower.driver._propose_commands(decision)
    assert follower.meta.propose.await_count == 1


async def test_a_refused_first_map_is_proposed_again_after_a_pause(world):
    for node in world.nodes.values():
        node.meta.propose = AsyncMock(wraps=node.meta.propose, side_effect=TenfoldError(Code.OVERLOADED))
    leader = await world.wait_for_leader(META_SHARD)
    await world.advance_time(2 * world.limits.node_heartbeat_ms / 1000)
    assert 1 <= leader.meta.propose.await_count <= 3
    leader.meta.propose.side_effect = None
    await world.until(lambda: leader.meta.map is not None, "the map is stored")
