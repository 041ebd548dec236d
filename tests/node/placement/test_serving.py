"""Which nodes can serve, in virtual time: healthy clusters are left alone, and a minority lets its clients go.

The nodes judge as on several hosts, where nobody confirms that the others serve.
"""

from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from tenfold.chaos.selftest.sim.cluster import REDIS_PORT
from tenfold.chaos.selftest.sim.runtime.sockets import SimListener, connect_socket
from tenfold.client.embedding import EmbeddedClient
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.periodic import wait_until_due
from tenfold.cluster.protocols import ProtocolSettings
from tenfold.cluster.topology import Topology
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.host import Parts
from tenfold.node.placement.serving import CHECK_EVERY_S, ServingState
from tenfold.node.protocols.redis.endpoint import RedisServer, _wait_for_handover
from tenfold.node.transport.detours import Detours
from tests.node.cluster_world import ClusterWorld
from tests.node.round_trips import set_round_trip

pytestmark = pytest.mark.virtual_time

KEYS = [b"key-%d" % number for number in range(8)]


class World(ClusterWorld):
    """Each node serves the cache, and adds the result of each of its checks to `states_seen`."""

    def __init__(self, timeout_ms=1000, **shape):
        limits = replace(Topology(election_timeout_ms=timeout_ms).limits(DEFAULT), down_after_ms=12_000)
        super().__init__(limits=limits, **{"shards": 3} | shape)
        self.states_seen = set()
        self.engines = {}

    def _ports(self, name):
        return super()._ports(name) | {"connect": partial(connect_socket, self.network)}

    def run_on(self, name, work):
        return self.loop.start(self.processes[name], work, "test")

    async def start(self, name, **options):
        node = await super().start(name, **options)
        self.run_on(name, self._check_forever(node))
        self.run_on(name, self._serve_cache(name, node))
        return node

    async def _check_forever(self, node):
        while not node.stopping:
            node.serving.check()
            if node.peers.liveness.running_s() > CHECK_EVERY_S:  # It has had time to connect.
                self.states_seen.add(node.serving.state)
            await wait_until_due(CHECK_EVERY_S)

    async def _serve_cache(self, name, node):
        host = SimpleNamespace(
            node=node,
            faults=node.faults,
            hook=node.request_hook,
            settings=ProtocolSettings(),
            peer_streams=None,
            detours=Detours(lambda peer: True),
            ports={"redis": REDIS_PORT},
            port=lambda protocol, node: REDIS_PORT,
            parts=Parts(),
            reset_hooks={},
        )
        client = EmbeddedClient([node.address], dial=node.ports.dial)
        await client.start()
        server = RedisServer(host, client)
        await server.start()
        address = f"{node.address.partition(':')[0]}:{REDIS_PORT}"
        self.network.listening[address] = SimListener(self.processes[name], server.accept)
        self.engines[name] = server.engine

    async def wait_until_ready(self):
        await self.until(lambda: self.engines.keys() >= self.nodes.keys(), "the cache has started")
        await self.until(lambda: all(map(self.leader, range(self.shards + 1))), "every shard has a leader")
        await self.advance_time(1)

    async def command(self, *words):
        return await self.run_on("n1", self.engines["n1"].router.query(Context(), list(words)))

    async def pause(self, names, seconds):
        for name in names:
            self.loop.pause(self.processes[name])
        await self.advance_time(seconds)
        for name in names:
            self.loop.resume(self.processes[name])

    async def hand_over(self):
        """Move the leadership of shard 1, and return the name of its former leader as soon as it has moved."""
        leader, follower = self.leader(1), await self.follower()
        leader.shards.replicas[1].core.transfer_leadership(follower.shards.replicas[1].core.replica)
        leader.shards.replicas[1].mark_dirty()
        while self.leader(1) is not follower:
            await self.advance_time(0.0001)
        return leader.config.node


async def idle(world):
    await world.advance_time(4)


async def lose_the_fullest_node(world):
    await world.crash(max(world.names, key=lambda name: len(world.nodes[name].shards.replicas)))


async def lose_two_nodes_with_a_repair_between(world):
    await world.crash("n4")

    def holders():
        return {replica.node for shard in world.map().shards for replica in shard.replicas}

    await world.until(lambda: "n4" not in holders(), "the replicas are rebuilt", timeout_s=40)
    await world.crash("n3")


async def hand_over_between_distant_zones(world):
    set_round_trip(world, world.names, 0.25)
    await idle(world)
    await world.hand_over()


async def hand_over_from_a_slow_node(world, pause_s):
    await world.pause([await world.hand_over()], pause_s)


async def hand_over_under_congestion(world):
    for node in world.nodes.values():
        node.ready_loop.congestion.note_cpu_limit(True)
    await hand_over_from_a_slow_node(world, 2.5)


async def restart_one_by_one(world):
    for name in world.names:
        world.nodes[name].begin_stop()
        await world.nodes[name].stopped
        await world.run_on(name, _wait_for_handover(world.engines.pop(name)))
        await world.stop(name)
        await world.start(name, born=True)
        await world.wait_until_ready()


async def suspend_the_host(world):
    await idle(world)
    await world.pause(world.names, 60)


def row(name, event, *, keeps_cache=True, marks=pytest.mark.long, **shape):
    return pytest.param(shape, event, keeps_cache, id=name, marks=marks)


@pytest.mark.parametrize(
    ("shape", "event", "keeps_cache"),
    [
        row("one node", suspend_the_host, nodes=1),
        row("two nodes", World.hand_over, nodes=2),
        row("a single replica", idle, replicas=1),
        row("a single replica and a dead node", lose_the_fullest_node, replicas=1, keeps_cache=False),
        row("half of the shards", lose_the_fullest_node, nodes=2, shards=2, replicas=1, keeps_cache=False),
        row("dead members", lose_two_nodes_with_a_repair_between, nodes=4, shards=2, keeps_cache=False, marks=()),
        row("distant zones", hand_over_between_distant_zones),
        row("the shortest timeout", partial(hand_over_from_a_slow_node, pause_s=0.7), timeout_ms=200),
        row("the longest timeout", partial(hand_over_from_a_slow_node, pause_s=4), timeout_ms=5000),
        row("congestion", hand_over_under_congestion),
        row("a rolling restart", restart_one_by_one),
        row("a suspended laptop", suspend_the_host),
    ],
)
async def test_a_healthy_cluster_keeps_its_clients_and_its_cache(shape, event, keeps_cache):
    async with World(**shape) as world:
        await world.wait_until_ready()
        for key in KEYS:
            await world.command(b"SET", key, key)
        await event(world)
        await world.advance_time(3 * world.limits.silence_s)
        assert world.states_seen == {ServingState.SERVING}
        if keeps_cache:
            assert [await world.command(b"GET", key) for key in KEYS] == KEYS


@pytest.mark.long
@pytest.mark.parametrize(
    ("shape", "minority", "state"),
    [
        ({}, ["n1"], ServingState.REPLACED),
        ({"timeout_ms": 5000}, ["n1"], ServingState.REPLACED),
        ({"replicas": 1, "shards": 12}, ["n1"], ServingState.CUT_OFF),
        ({"nodes": 5, "replicas": 5}, ["n1", "n2"], ServingState.REPLACED),
    ],
)
async def test_a_minority_gives_way_until_the_partition_heals(shape, minority, state):
    async with World(**shape) as world:
        await world.wait_until_ready()
        world.partition(*minority)
        await world.advance_time(2.5 * world.limits.silence_s)
        for name, node in world.nodes.items():
            assert node.serving.state is (state if name in minority else ServingState.SERVING)
        world.partition()
        await world.until(lambda: all(node.serving.can_serve for node in world.nodes.values()), "all serve")


@pytest.mark.long
async def test_the_survivor_of_two_keeps_its_clients_because_nobody_else_can_serve_them():
    async with World(nodes=2) as world:
        await world.wait_until_ready()
        await world.crash("n2")
        await idle(world)
        assert world.states_seen == {ServingState.SERVING, ServingState.UNABLE}


@pytest.mark.long
async def test_a_follower_that_hears_only_its_leader_serves():
    async with World(nodes=5, replicas=5, shards=1) as world:
        await world.wait_until_ready()
        leader, follower = world.leader(1).config.node, (await world.follower()).config.node
        world.partition(follower)
        world.network.unblock(leader, follower)
        world.network.unblock(follower, leader)
        await idle(world)
        assert world.states_seen == {ServingState.SERVING}
