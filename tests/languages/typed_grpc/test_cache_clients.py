"""The Python client, a Node.js program that is built from api.proto, and redis-py share one cache across a failover."""

import asyncio
import json

import redis.asyncio as redis
from redis.asyncio.retry import Retry
from redis.backoff import ConstantBackoff

from tenfold.client.client import Client
from tenfold.cluster.local.local_cluster import LocalCluster
from tests.compatibility.across_kill import TIMEOUT_S, started
from tests.languages.programs import SOURCES, built

SCHEMA = SOURCES.parents[1] / "proto/api.proto"
DURABLE = 0
BOUND = 1
IN_MEMORY = 15
DATABASES = (DURABLE, BOUND, IN_MEMORY)


class NodeCache:
    def __init__(self, process):
        self._process = process

    async def call(self, method, **request):
        self._process.stdin.write(json.dumps({"method": method, **request}).encode() + b"\n")
        line = await self._process.stdout.readline()
        assert line, f"the program failed at {method} {request}"
        return json.loads(line)

    async def get(self, key, db):
        response = await self.call("get", key=key, db=db)
        return response["value"].encode() if response["found"] else None

    async def put(self, key, value, db):
        await self.call("put", key=key, value=value, db=db)


class RedisCache:
    def __init__(self, url):
        self._url = url

    async def _call(self, db, *words):
        async with redis.from_url(self._url, db=db, retry=Retry(ConstantBackoff(0.1), 100)) as client:
            return await client.execute_command(*words)

    async def get(self, key, db):
        return await self._call(db, "GET", key)

    async def put(self, key, value, db):
        await self._call(db, "SET", key, value)


async def write_own_keys(caches, value):
    await asyncio.gather(*(write_everywhere(cache, key, value) for key, cache in caches.items()))


async def write_everywhere(cache, key, value):
    for db in DATABASES:
        await cache.put(key, value, db=db)


async def values_seen(caches, *databases):
    """Return the values that the clients, all at once, read under the keys of all three."""

    async def read_all(cache):
        return {await cache.get(key, db=db) for db in databases for key in caches}

    return set().union(*await asyncio.gather(*map(read_all, caches.values())))


async def test_three_clients_read_each_others_values_across_a_killed_leader(monkeypatch):
    monkeypatch.delenv("REDIS_URL", raising=False)
    modules = {"NODE_PATH": str(built("typed_grpc", "node") / "node_modules")}
    async with asyncio.timeout(TIMEOUT_S), LocalCluster(nodes=3, shards=1, protocols=["redis"]) as cluster:
        while not (leader := (await cluster.leaders()).get(1)):
            await asyncio.sleep(0.05)
        # Each gets one address. The Python client learns the others, so it can even start from the node that dies.
        survivor = next(address for name, address in cluster.addresses.items() if name != leader)
        program = ["node", SOURCES / "typed_grpc/node/cache.js", SCHEMA, survivor]
        async with Client([str(cluster.addresses[leader])]) as client, started(program, modules) as process:
            node = NodeCache(process)
            caches = {"by/python": client.cache, "by/node": node, "by/redis": RedisCache(cluster.env()["REDIS_URL"])}
            await write_own_keys(caches, "before")
            assert await values_seen(caches, *DATABASES) == {b"before"}

            await cluster.kill(leader)

            assert await values_seen(caches, DURABLE, BOUND) == {b"before"}
            assert await values_seen(caches, IN_MEMORY) == {None}  # So the killed node was the one that served.
            await write_own_keys(caches, "after")
            assert await values_seen(caches, *DATABASES) == {b"after"}
            assert await node.call("delete", key="by/python") == {"found": True}
            assert await node.call("invalidate", prefix="by/") == {"count": 2}
            assert await values_seen(caches, DURABLE) == {None}
