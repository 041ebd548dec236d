"""The `redis` workload: registers through the Redis protocol, without retries, on a write-through database.

A register is a key that clients put, get and compare-and-set, and the history of these operations must be linearizable.
Here it is a hash with the fields `value` and `version`, which a transaction changes together. An absent register has
version 0. Its key is wrapped in a hash tag, so that it lands on the shard that the register workload chose.
"""

from __future__ import annotations

from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING

from tenfold.chaos.selftest.checkers.register import DURABLE, LINEARIZABLE, check_registers
from tenfold.chaos.selftest.workloads.cache.canary import RedisLine
from tenfold.chaos.selftest.workloads.cache.probes import NOT_CHECKED, PROBES
from tenfold.chaos.selftest.workloads.cache.redis.connection import connect, transaction
from tenfold.chaos.selftest.workloads.cache.redis.native import NativeRegisters
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.selftest.workloads.generic.register import RegisterOptions, RegisterWorkload, Store
from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError

if TYPE_CHECKING:
    from redis.asyncio.client import Pipeline, Redis

DATABASE = 9
"""The number of the Redis database that the workload makes write-through."""
STORE_PREFIX = "cached/"
"""The prefix under which Tenfold's replicated key-value store keeps the keys of that database."""


class RedisWorkload(RegisterWorkload):
    """Uses redis-py if it is installed, and otherwise Tenfold's own connection."""

    def __init__(self, context: WorkloadContext) -> None:
        client = context.slots[0].client
        self._cache = client.cache
        self._redis = connect(context, DATABASE) if find_spec("redis") else None
        store: Store = NativeRegisters(client, DATABASE) if self._redis is None else RedisPyRegisters(self._redis)
        options = RegisterOptions(rate_per_s=context.rate_per_s)
        super().__init__(context.recorder, [store], context.shards, context.seed, options)

    async def open(self) -> None:
        """Make the database write every change through to the key-value store."""
        await self._cache.configure(DATABASE, write="through", store=STORE_PREFIX)

    async def close(self) -> None:
        if self._redis is not None:
            await self._redis.aclose()


class RedisPyRegisters:
    """The register workload's `Store`. `deadline_s` is ignored, and the socket's timeout applies instead."""

    def __init__(self, redis: Redis) -> None:
        self._redis = redis

    async def put(self, key: str, value: str, *, deadline_s: float) -> int:
        async with transaction(self._redis) as pipeline:
            return await _write(pipeline, key, value)

    async def compare_and_set(self, key: str, value: str, *, version: int, deadline_s: float) -> int:
        """Write a value if the register is at `version`, and return the new version.

        Raises VERSION_MISMATCH if it is at another version. WATCH detects a concurrent write.
        """
        async with transaction(self._redis) as pipeline:
            await pipeline.watch(_hash_tag(key))
            current_version = int(await pipeline.hget(_hash_tag(key), "version") or 0)
            if current_version != version:
                raise TenfoldError(Code.VERSION_MISMATCH, found=current_version)
            pipeline.multi()  # type: ignore[no-untyped-call]  # redis-py does not annotate it
            return await _write(pipeline, key, value)

    async def get(self, key: str, *, deadline_s: float) -> KvValue | None:
        async with transaction(self._redis) as pipeline:
            pipeline.hmget(_hash_tag(key), ["value", "version"])
            ((value, version),) = await pipeline.execute()
        return KvValue(value, int(version)) if version else None


def _hash_tag(key: str) -> str:
    return "{" + key + "}"


async def _write(pipeline: Pipeline, key: str, value: str) -> int:
    """Store the value, increment the version, and return the new version."""
    pipeline.hincrby(_hash_tag(key), "version", 1)
    pipeline.hset(_hash_tag(key), "value", value)
    version, _ = await pipeline.execute()
    return int(version)


WORKLOAD = WorkloadSpec(
    RedisWorkload,
    partial(check_registers, faults_abort_cas=True),
    simulated=False,
    canary=RedisLine,
    guarantees=(DURABLE._replace(bug="cache-misses-the-store"), LINEARIZABLE._replace(bug="cache-misses-the-store")),
    probes=PROBES,
    not_checked=NOT_CHECKED,
)
