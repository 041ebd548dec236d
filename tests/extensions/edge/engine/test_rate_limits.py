"""Rate limits: what they count by, and how closely they hold across nodes and failures."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack
from hashlib import sha256
from types import SimpleNamespace

import pytest

from tenfold.extensions.edge.client import spec
from tenfold.extensions.edge.engine import rate_limits
from tenfold.extensions.edge.engine.pipeline import run_policies
from tenfold.extensions.edge.engine.rate_limits import RateLimitPolicy
from tests.client.fake_cluster import FakeCluster
from tests.client.virtual_time import advance_time, run
from tests.extensions.edge.protocols.harness import Harness

KEY_HASHES = {key: sha256(key.encode()).hexdigest() for key in "123"}


async def test_a_rate_limit_counts_by_consumer_key_address_or_route():
    keys = {KEY_HASHES[key]: {"name": name} for key, name in {"1": "ann", "2": "ann", "3": "bob"}.items()}
    async with FakeCluster().client() as client, Harness({"key": {}}, key=keys) as harness:
        harness.edge.cluster = client
        for by, admitted in {"address": "1", "consumer": "13", "key": "123", "route": "1"}.items():
            harness.configure(policy={by: {"limit": {"rate": 1, "per_s": 86_400, "by": by}}})
            harness.configure(route={"r": {"path": "/api", "services": {"s": 1}, "policies": ["p0", by]}})
            assert "".join([key for key in "1231" if (await harness.request(x_api_key=key))[0] == 200]) == admitted, by
            status, headers, _ = await harness.request(x_api_key="1")
            assert (status, headers["ratelimit-limit"]) == (429, "1") and 80_000 < int(headers["retry-after"]) <= 86_401


@pytest.mark.long
@pytest.mark.parametrize(
    ("requests_per_s", "commit_s", "dead", "total_min", "window_max"),
    [
        (1000, 0.005, "", 400, 100),
        (1000, 0.02, "", 390, 100),
        (80, 0.005, "", 300, 100),
        (1000, 0.005, "n1", 360, 120),
        (1000, 0.005, "n1 n2 n3", 330, 120),
        (10, 0.005, "n1 n2 n3", 35, 100),
    ],
)
def test_a_rate_limit_holds_across_three_nodes(monkeypatch, requests_per_s, commit_s, dead, total_min, window_max):
    """Offer requests to a limit of 100 per second for 4 s of virtual time. After 2 s, the `dead` nodes fail.

    At least `total_min` must be admitted in all, and at most `window_max` in any 15/16 of a second.
    """
    admitted_at = []
    tasks = []
    rng = random.Random(1)
    stack = AsyncExitStack()

    async def create_edge(cluster, number):
        """Return a fake request on a node of its own, which can be offered to that node's limit repeatedly."""
        loop = asyncio.get_running_loop()
        gateway = SimpleNamespace(
            cluster=await stack.enter_async_context(cluster.client(random=random.Random(number))),
            table=SimpleNamespace(shield=SimpleNamespace(servers=range(3))),
            spawn=lambda work: tasks.append(loop.create_task(work)),
            forward=lambda exchange: admitted_at.append(loop.time()),
        )
        route = SimpleNamespace(policies=[RateLimitPolicy("l", spec.Limit(rate=100), gateway, Counter())])
        client = SimpleNamespace(peer=b"1", flush=lambda: None, transport=SimpleNamespace(is_closing=lambda: False))
        return SimpleNamespace(gateway=gateway, route=route, client=client, consumer=None, reply=lambda *_: None)

    async def main():
        loop = asyncio.get_running_loop()
        cluster = FakeCluster(1, 3)
        monkeypatch.setattr(rate_limits, "time", lambda: 1e9 + loop.time())
        monkeypatch.setattr(rate_limits, "random", rng.random)
        cluster.delay_s = {1: commit_s}
        cluster.move_leader(1, "n1")
        edges = [await create_edge(cluster, number) for number in range(3)]
        while loop.time() < 4:
            await advance_time(rng.expovariate(requests_per_s))
            if dead and loop.time() > 2 and not cluster.down:
                cluster.down = {*dead.split()}
                loop.call_later(1, cluster.move_leader, 1, "n2")
                edges.pop(0)
            run_policies(rng.choice(edges), 0)
        cluster.down = set()
        await advance_time(1)
        await stack.aclose()

    run(main())
    assert len(admitted_at) >= total_min
    assert max(sum(0 <= other - start < 15 / 16 for other in admitted_at) for start in admitted_at) <= window_max
