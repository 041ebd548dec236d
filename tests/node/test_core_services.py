"""Every core service keeps its data through each way in which a replica gets it: the log, a restart and a snapshot.

These tests are quick, so that `make test` notices a service that is not replicated or does not recover. The cache has
the same in engines/cache/test_durable.py, and the files of large objects in engines/blob/test_repair.py.
"""

from dataclasses import replace

import pytest

from tests.node.cluster_world import FAST, ClusterWorld, first_replica

pytestmark = pytest.mark.virtual_time

LOG_ENTRIES_KEPT = 8
NAMES = [f"name-{number}" for number in range(4)]


class Service:
    """Stores names in a service with `write`, and returns them in order with `read`."""

    def __init__(self, client):
        self.client = client

    async def create(self):
        """Most services need no preparation."""


class Keys(Service):
    async def write(self, name):
        await self.client.kv.put(name, name)

    async def read(self):
        return [item.value.decode() async for item in self.client.kv.scan(prefix="name-")]


class Locks(Service):
    async def write(self, name):
        await self.client.lock.acquire(name, ttl=600)

    async def read(self):
        return [name for name in NAMES if (await self.client.lock.check(name)).holders]


class Queues(Service):
    async def write(self, name):
        await self.client.queue.send("names", name)

    async def read(self):
        return [message.body.decode() for message in await self.client.queue.receive("names", count=10)]


class Streams(Service):
    async def create(self):
        await self.client.stream.create("names", partitions=1)

    async def write(self, name):
        await self.client.stream.produce("names", name)

    async def read(self):
        return [record.value.decode() for record in await self.client.stream.read("names", 0, 0)]


class Blobs(Service):
    async def create(self):
        await self.client.blob.create("names")

    async def write(self, name):
        await self.client.blob.put("names", name, name.encode())

    async def read(self):
        return [(await self.client.blob.get("names", name)).decode() for name in NAMES]


@pytest.fixture
async def world():
    async with ClusterWorld(limits=replace(FAST, log_entries_kept_max=LOG_ENTRIES_KEPT)) as world:
        yield world


@pytest.fixture(params=[Keys, Locks, Queues, Streams, Blobs])
async def service(request, client):
    service = request.param(client)
    await service.create()
    return service


async def write_all_but_one(service):
    for name in NAMES[:-1]:
        await service.write(name)


async def check_after_one_more_write(service):
    await service.write(NAMES[-1])
    assert await service.read() == NAMES


async def test_a_follower_takes_over_with_all_data(world, service):
    await write_all_but_one(service)
    await world.crash(world.leader(1).config.node)
    await check_after_one_more_write(service)


async def test_a_power_cut_of_all_nodes_loses_nothing(world, service):
    await write_all_but_one(service)
    await world.restart(*world.names)
    await check_after_one_more_write(service)


async def test_a_replica_that_caught_up_from_a_snapshot_leads_with_all_data(world, service):
    leader = world.leader(1).config.node
    lagging, other = (name for name in world.names if name != leader)
    await world.crash(lagging)
    await write_all_but_one(service)
    core = first_replica(world.nodes[leader]).core
    written_index = core.applied_index
    while core.log.base_index < written_index:
        await world.fill(LOG_ENTRIES_KEPT)
        await world.advance_time(0.2)

    await world.start(lagging)
    await world.crash(other)
    await world.fill(1)  # `other` lacks this entry, so it cannot win the next election.
    await world.crash(leader)
    await world.start(other)
    assert (await world.wait_for_leader()).config.node == lagging
    await check_after_one_more_write(service)
