"""Load causes no election, and a storm of retries ends when its trigger does.

Virtual time passes while a node works, as if all processes shared one slow core.
"""

import asyncio
from dataclasses import replace
from random import Random

import pytest

from tenfold.client.client import Client
from tenfold.client.kv.results import Delete
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.engines.kv.machine import KvMachine
from tenfold.node.services import kv
from tenfold.node.services.node_service import NodeService
from tests.node.cluster_world import ClusterWorld

pytestmark = pytest.mark.virtual_time

LIMITS = replace(DEFAULT, driver_ms=3_600_000)
NORMAL = [1, 0, 1]
"""Every put succeeds, none fails, and each takes one request."""
RECOVERY_S_MAX = 60


def charge(monkeypatch, world, owner, method, seconds):
    """Make each call of a method take `seconds()` of virtual time."""
    original = getattr(owner, method)

    def slow(*args, **kwargs):
        world.loop.spend(seconds())
        return original(*args, **kwargs)

    monkeypatch.setattr(owner, method, slow)


def terms(world):
    return [replica.core.term for node in world.nodes.values() for replica in node.shards.replicas.values()]


@pytest.mark.parametrize(("owner", "method"), [(KvMachine, "_apply_op"), (kv.Service, "command")])
async def test_many_full_batches_of_deletes_cause_no_election(monkeypatch, owner, method):
    """After etcd#9360. Applying or validating one batch takes 0.1 s, and all of them five election timeouts."""
    limits = replace(LIMITS, batch_ops_max=4)
    async with ClusterWorld(limits=limits) as world:
        dial = world.dial(world.process("client"))
        async with Client(list(world.addresses.values()), dial=dial, limits=limits, deadline_s=60) as client:
            await client.kv.put("warm", "up")
            await world.advance_time(1)
            before = terms(world)
            charge(monkeypatch, world, owner, method, lambda: 0.025 if owner is KvMachine else 0.1)
            batches = [[Delete(f"{batch}-{number}".ljust(200)) for number in range(4)] for batch in range(50)]
            deleting = asyncio.gather(*map(client.kv.batch, batches))
            while not deleting.done():
                slept_at = world.loop.time()
                await asyncio.sleep(0.01)
                assert world.loop.time() - slept_at < 1, "no heartbeat could be sent for an election timeout"
            await deleting
            await world.advance_time(3)
            assert terms(world) == before


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
async def test_slow_reads_of_many_shards_do_not_block_the_node_together(monkeypatch, consistency):
    async with ClusterWorld(nodes=1, shards=8, limits=LIMITS) as world, world.client() as client:
        await client.kv.count()
        charge(monkeypatch, world, KvMachine, "query", lambda: 0.05)
        counting = asyncio.create_task(client.kv.count(consistency=consistency))
        while not counting.done():
            slept_at = world.loop.time()
            await asyncio.sleep(0.001)
            assert world.loop.time() - slept_at < 0.2
        assert await counting == 0


async def test_a_backlog_of_one_shard_does_not_hold_up_another(monkeypatch):
    limits = replace(LIMITS, entry_requests_max=1)
    async with ClusterWorld(nodes=1, shards=2, limits=limits) as world, world.client() as client:
        key_in = {shard_of(key, 2): key for key in (b"%d" % number for number in range(20))}
        await client.kv.put(key_in[2], "warm")
        charge(monkeypatch, world, KvMachine, "apply", lambda: 0.03)
        backlog = asyncio.gather(*(world.put(key_in[1], b"value") for _ in range(30)))
        waiting = world.leader(1).shards.replicas[1].to_apply
        await world.until(lambda: waiting, "the backlog is committed")
        await client.kv.put(key_in[2], "value")
        assert len(waiting) > 10
        await backlog


async def test_idle_waiters_get_no_messages_while_their_shard_is_busy():
    async with ClusterWorld(limits=LIMITS) as world, world.client() as client, client.lock.hold("busy", ttl=60):
        waiters = [asyncio.create_task(client.lock.acquire("busy", ttl=60, wait="forever")) for _ in range(3)]
        await world.advance_time(2)
        watches = list(world.leader(1).shards.replicas[1].watches)
        pending = [watch.waiter for watch in watches]
        await world.put(b"key", b"value")
        await world.advance_time(2)
        assert len(watches) == len(waiters) + 1
        assert not any(future.done() for future in pending)
        for waiter in waiters:
            waiter.cancel()


async def test_many_watches_open_a_few_at_a_time(monkeypatch):
    monkeypatch.setattr("tenfold.client.core.router.WATCHES_OPENING_MAX", 2)
    async with ClusterWorld(limits=LIMITS) as world, world.client() as client:
        await client.kv.put("warm", "up")
        reads = world.leader(1).shards.replicas[1].reads
        waiting = []
        add = reads.add
        monkeypatch.setattr(reads, "add", lambda read: (add(read), waiting.append(reads.pending_count)))
        watches = [client.kv.watch(prefix="key") for _ in range(10)]
        await asyncio.gather(*(watch.start() for watch in watches))
        assert len(waiting) == len(watches) and max(waiting) == 2


class OpenLoop:
    """Clients that each begin a put at a fixed interval, whether or not the earlier ones have ended."""

    CLIENTS = 60
    INTERVAL_S = 1.5

    def __init__(self, world):
        self.served = 0
        self.failed = 0
        self.clients = [
            Client(
                list(world.addresses.values()), dial=world.dial(world.process(f"client{number}")), random=Random(number)
            )
            for number in range(self.CLIENTS)
        ]
        self._world = world
        self._tasks = []

    async def __aenter__(self):
        for number, client in enumerate(self.clients):
            await client.start()
            self._tasks.append(asyncio.create_task(self._offer(client, number)))
            await asyncio.sleep(self.INTERVAL_S / self.CLIENTS)
        return self

    async def __aexit__(self, *_):
        for task in self._tasks:
            task.cancel()
        for client in self.clients:
            await client.close()

    async def _offer(self, client, number):
        due_at = self._world.loop.time()
        while True:
            self._tasks.append(asyncio.create_task(self._put(client, f"{number}-{due_at}")))
            due_at += self.INTERVAL_S
            await asyncio.sleep(due_at - self._world.loop.time())

    async def _put(self, client, key):
        try:
            await client.kv.put(key, "value")
        except TenfoldError:
            self.failed += 1
        else:
            self.served += 1

    async def measure(self, seconds):
        """Return the shares of the offered puts that succeed and that fail, and the requests per offered put."""
        before = self._counts()
        await asyncio.sleep(seconds)
        offered = seconds * self.CLIENTS / self.INTERVAL_S
        return [(after - earlier) / offered for after, earlier in zip(self._counts(), before, strict=True)]

    def _counts(self):
        return self.served, self.failed, sum(client.requests for client in self.clients)


@pytest.mark.parametrize(
    "trigger",
    [pytest.param("no majority", marks=pytest.mark.long), pytest.param("slow host", marks=pytest.mark.extended)],
)
async def test_a_storm_of_retries_ends_with_its_trigger(monkeypatch, trigger):
    """A metastable failure would outlast it (Bronson et al., 2021). The load always needs 60% of the core."""
    async with ClusterWorld(shards=2, limits=LIMITS) as world, OpenLoop(world) as load:
        slowdown = 1
        charge(monkeypatch, world, NodeService, "_start", lambda: 0.015 * slowdown)  # also for a rejected request
        await world.advance_time(9)  # The clients open their sessions.
        assert await load.measure(6) == pytest.approx(NORMAL, abs=0.1)

        if trigger == "slow host":
            slowdown = 20
        else:
            for node, peer in [("n1", "n2"), ("n1", "n3"), ("n2", "n3")]:
                world.network.block(node, peer)
                world.network.block(peer, node)
        served, failed, _ = await load.measure(20)
        assert served < 0.5 and failed > 0, "the trigger overwhelms the cluster"

        slowdown = 1
        world.network.heal()
        healed_at = world.loop.time()
        while await load.measure(6) != pytest.approx(NORMAL, abs=0.1):
            assert world.loop.time() - healed_at < RECOVERY_S_MAX
