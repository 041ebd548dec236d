"""Members and clients find nodes whose addresses have changed, and take no other node for them."""

import pytest

from tenfold.cluster.errors import Code
from tests.node.cluster_world import ClusterWorld
from tests.refused import refused

pytestmark = pytest.mark.virtual_time


async def restart_at(world, addresses):
    await world.crash(*addresses, keep=True)
    world.addresses |= addresses
    for name in addresses:
        await world.start(name)


async def wait_until_found(world):
    def is_found():
        is_linked = all(len(node.peers.up()) == len(world.nodes) - 1 for node in world.nodes.values())
        return is_linked and {member.node: member.address for member in world.map().members} == world.addresses

    await world.until(is_found, "all nodes are linked, and the map has their addresses")


async def replace_with_another_cluster(world, *names):
    await world.crash(*names)
    world.cluster_id = b"x" * 16
    for name in names:
        world.wipe(name)
        await world.start(name)


@pytest.mark.parametrize("nodes", [3, pytest.param(5, marks=pytest.mark.long)])
async def test_one_contact_is_enough_after_all_addresses_have_changed(nodes):
    async with ClusterWorld(nodes=nodes) as world:
        await world.fill(1)
        world.contacts = ["10.9.9.9:7400", "10.1.0.2:7400"]
        await restart_at(world, {name: f"10.1.0.{name[1:]}:7400" for name in world.names})
        await wait_until_found(world)
        await world.check(1)


async def test_contacts_are_not_asked_while_all_links_are_up(monkeypatch):
    world = ClusterWorld()
    world.contacts = ["10.9.9.9:7400"]
    async with world:
        await wait_until_found(world)
        await world.advance_time(2)
        monkeypatch.setattr(world.network, "connect", lambda *_: world.loop.problems.append("a node has dialled"))
        await world.advance_time(3)


@pytest.mark.parametrize("takes_from", [{"n2": "n3", "n3": "n2"}, {"n1": "n2", "n2": "n3", "n3": "n1"}])
async def test_nodes_and_a_running_client_survive_an_exchange_of_addresses(takes_from):
    async with ClusterWorld(shards=3) as world, world.client() as client:
        await client.kv.put("key", "value")
        await restart_at(world, {name: world.addresses[other] for name, other in takes_from.items()})
        await wait_until_found(world)
        assert await client.kv.count("") == 1
        await world.until(lambda: client._router.placement.addresses == world.addresses, "the client has followed")


async def test_a_node_of_another_cluster_with_the_same_name_costs_no_request():
    async with ClusterWorld() as world, world.client() as client:
        await client.kv.put("key", "value")
        await replace_with_another_cluster(world, (await world.wait_for_leader()).config.node)
        assert (await client.kv.get("key")).value == b"value"


async def test_a_client_is_told_if_its_whole_cluster_has_been_replaced():
    async with ClusterWorld() as world, world.client() as client:
        await replace_with_another_cluster(world, *world.names)
        with refused(Code.WRONG_CLUSTER):
            await client.kv.get("key")
