"""Bans: offences on several nodes add up, every node follows the store, and memory stays bounded."""

import asyncio
from contextlib import AsyncExitStack
from time import time

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.extensions.edge.client import spec
from tenfold.extensions.edge.client.bans import ban_key
from tenfold.extensions.edge.engine import bans
from tenfold.extensions.edge.protocols.edge.endpoint import ConfigurationFollower
from tests.client.fake_cluster import FakeCluster, Fault
from tests.extensions.edge.protocols.harness import Harness, HttpClient, Origin
from tests.waiting import until

OFFENDER = "127.0.2.7"
FIREWALL = {
    "rules": [{"action": "deny", "paths": "/admin"}, {"action": "deny", "body_bytes_over": 10}],
    "trusted_proxies": "127.0.0.1",
    "ban": {"after": 3, "within_s": 3600, "for_s": 7200},
}


class Edges:
    """Edges that follow one fake cluster, whose route `/` has the policy `wall`."""

    def __init__(self, stack, cluster, client):
        self.stack = stack
        self.cluster = cluster
        self.client = client
        self.nodes = []

    async def start_node(self):
        node = await self.stack.enter_async_context(Harness())
        node.edge.cluster = self.client
        node.follower = ConfigurationFollower(node.edge)
        await node.follower.drop_caches()  # this returns once the configuration is loaded
        self.nodes.append(node)
        return node

    async def offend(self, node, **client):
        """Send a denied request, and wait until the offence is stored."""
        assert (await node.request("/admin", **(client or {"source_ip": OFFENDER})))[0] == 403
        await self.settle()

    async def settle(self):
        async def is_settled():
            return not any(node.edge.policies.bans._is_storing for node in self.nodes)

        await until(is_settled)

    async def wait_for_status(self, status, **client):
        async def all_agree():
            responses = [await node.request("/", **(client or {"source_ip": OFFENDER})) for node in self.nodes]
            return all(response[0] == status for response in responses)

        await until(all_agree)

    async def banned(self):
        return [ban.client for ban in await self.client.edge.bans()]


@pytest.fixture
async def edges():
    cluster = FakeCluster()
    async with cluster.client() as client, Origin() as origin, AsyncExitStack() as stack:
        routes = {"/": {"services": "s", "policies": "wall"}}
        policies = {"wall": {"firewall": FIREWALL}}
        await client.edge.apply({"services": {"s": origin.address}, "routes": routes, "policies": policies})
        edges = Edges(stack, cluster, client)
        for _ in range(3):
            await edges.start_node()
        yield edges


async def test_offences_on_different_nodes_lead_to_a_ban_on_all_until_it_is_lifted(edges):
    first, second, third = edges.nodes
    await edges.offend(first)
    async with HttpClient(second, OFFENDER) as client:
        assert (await client.request("POST", 11, chunked=True))[0] == 413
    await edges.settle()
    assert not await edges.banned()
    await edges.offend(third)
    (ban,) = await edges.client.edge.bans()
    assert ban[:2] == (OFFENDER, "wall") and 7000 < ban.until.timestamp() - time() <= 7201
    await edges.wait_for_status(403)
    await edges.wait_for_status(200, source_ip="127.0.2.8")

    restarted = await edges.start_node()
    status, headers, _ = await restarted.request("/", source_ip=OFFENDER, x_forwarded_for="10.0.0.1")
    assert status == 403 and 7000 < int(headers["retry-after"]) <= 7201

    assert await edges.client.edge.unban(OFFENDER, policy="other") == 0
    assert await edges.client.edge.unban(f"::ffff:{OFFENDER}") == 1
    await edges.wait_for_status(200)
    await edges.offend(first)
    assert not await edges.banned(), "the count starts again"


async def test_concurrent_offences_are_all_counted(edges):
    await asyncio.gather(*(edges.offend(node) for node in edges.nodes))
    await edges.wait_for_status(403)


async def test_offences_and_bans_expire(edges, monkeypatch):
    first = edges.nodes[0]
    for _ in range(2):
        await edges.offend(first)
    monkeypatch.setattr(bans, "time", lambda: time() + 3601)
    for _ in range(2):
        await edges.offend(first)
    assert not await edges.banned()
    await edges.offend(first)
    await edges.wait_for_status(403)
    monkeypatch.setattr(bans, "time", lambda: time() + 3601 + 7202)
    await edges.wait_for_status(200)


async def test_an_ipv6_client_is_banned_with_its_network(edges):
    for number, node in enumerate(edges.nodes):
        await edges.offend(node, x_forwarded_for=f"2001:db8::{number}:1")
    assert await edges.banned() == ["2001:db8::/64"]
    await edges.wait_for_status(403, x_forwarded_for="2001:db8::ffff")
    await edges.wait_for_status(200, x_forwarded_for="2001:db8:0:1::1")
    for address in ("nobody", "10.0.0.0/8", "2001:db8::/32"):
        with pytest.raises(InvalidArgument, match=r"^address: "):
            await edges.client.edge.unban(address)
    assert await edges.client.edge.unban("2001:db8::/64") == 1


async def test_offences_wait_for_an_unavailable_store(edges, monkeypatch):
    monkeypatch.setattr(bans, "STORE_DEADLINE_S", 0.2)
    monkeypatch.setattr(bans, "STORE_BACKOFF_S", 0.01)
    first = edges.nodes[0]
    requeued = []
    requeue = first.edge.policies.bans._requeue

    def recover_after_failure(offender, stored_times):
        requeued.append(stored_times)
        edges.cluster.faults = lambda node, request: Fault.NONE
        requeue(offender, stored_times)

    monkeypatch.setattr(first.edge.policies.bans, "_requeue", recover_after_failure)
    edges.cluster.faults = lambda node, request: Fault.NOT_SENT
    for _ in range(3):
        assert (await first.request("/admin", source_ip=OFFENDER))[0] == 403
    await edges.wait_for_status(403)
    assert requeued[0] == [], "the first attempt did not fail"


async def test_many_offenders_take_bounded_memory(edges, monkeypatch):
    for name, limit in {"BANS_MAX": 5, "PENDING_OFFENDERS_MAX": 40, "BUCKETS": 2, "OFFENDERS_PER_BUCKET": 3}.items():
        monkeypatch.setattr(bans, name, limit)
    node_bans = edges.nodes[0].edge.policies.bans
    for number in range(1000):
        node_bans.record_offence(ban_key(f"10.0.{number // 256}.{number % 256}", "wall"), spec.BanRule(after=2))
    assert len(node_bans._pending) == 40
    await edges.settle()
    buckets = [entry.value async for entry in edges.client.kv.scan(prefix=bans.BUCKET_PREFIX)]
    assert [len(bans._decode_bucket(bucket, time())) for bucket in buckets] == [3, 3]

    for number in range(8):
        node_bans.record_offence(ban_key(f"10.1.0.{number}", "wall"), spec.BanRule(after=1, for_s=600 * (number + 1)))
        await edges.wait_for_status(403, x_forwarded_for=f"10.1.0.{number}")
    assert await edges.banned() == [f"10.1.0.{number}" for number in range(3, 8)] and len(node_bans) == 5
