"""`client.cache` on real nodes, with nothing but their addresses."""

import asyncio
import json

import pytest
import redis

from tenfold import Client, LocalCluster, PermissionDenied
from tenfold.cluster.protocols import PROTOCOL_PORTS_FILE
from tests.process.command import run_text

pytestmark = pytest.mark.long


async def test_the_cache_needs_no_redis_protocol_even_to_hand_its_keys_over(tmp_path, monkeypatch):
    monkeypatch.delenv("REDIS_URL", raising=False)
    keys = [f"app/{number}" for number in range(20)]
    async with LocalCluster(nodes=3, shards=3, protocols=["none"], dir=tmp_path / "cluster") as cluster:
        assert not cluster.layout.read_run("n1").endpoints
        async with Client(cluster.addresses) as owner:
            credential = await owner.access.create("app", "write:cache:app/")
            async with Client(cluster.addresses, token=credential.token) as app:
                await asyncio.gather(*(app.cache.put(key, "value", db=15) for key in keys))
                with pytest.raises(PermissionDenied):
                    await app.cache.get("other")
                await asyncio.to_thread(run_text, cluster.layout.root, "restart", "n2")
                assert await app.cache.get_many(keys, db=15) == [b"value"] * len(keys)
            assert await owner.cache.invalidate(prefix="app/", db=15) == len(keys)

        port = json.loads((cluster.layout.node_directory("n1") / PROTOCOL_PORTS_FILE).read_text())["redis"]
        with (
            redis.Redis("127.0.0.1", port, password=cluster.settings.protocols.secret) as connection,
            pytest.raises(redis.RedisError, match="does not serve redis"),
        ):
            connection.get("key")
