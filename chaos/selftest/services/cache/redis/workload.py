"""The `redis` workload: registers through the Redis protocol, without retries, on a write-through database.

A register is a key that clients put, get and compare-and-set, and the history of these operations must be linearizable.
Here it is a hash with the fields `value` and `version`, which a transaction changes together. An absent register has
version 0. Its key is wrapped in a hash tag, so that it lands on the shard that the register workload chose.

The racing writers of `../races` run beside the registers. They and the probes also use the native protocol.
"""

from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.register import DURABLE, LINEARIZABLE, check_registers
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.history import History
from tenfold.chaos.selftest.services.cache.canary import RedisLine
from tenfold.chaos.selftest.services.cache.probes import NOT_CHECKED
from tenfold.chaos.selftest.services.cache.races.checker import GUARANTEES, check_races
from tenfold.chaos.selftest.services.cache.races.clients import RacingWriters
from tenfold.chaos.selftest.services.cache.races.databases import DATABASES, OPERATIONS, WRITE_THROUGH
from tenfold.chaos.selftest.services.cache.redis.connection import connect, transaction
from tenfold.chaos.selftest.services.cache.redis.plain import PlainRegisters
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.selftest.workloads.generic.register import RegisterOptions, RegisterWorkload, Store
from tenfold.client.kv.results import KvValue
from tenfold.cluster.errors import Code, TenfoldError

if TYPE_CHECKING:
    from redis.asyncio.client import Pipeline, Redis

DATABASE = WRITE_THROUGH.number
RACES_RATE_SHARE = 0.5
"""The rate of the racing writers, as a share of the workload's."""


class RedisWorkload(RegisterWorkload):
    """Uses redis-py if it is installed, and otherwise Tenfold's own connection."""

    def __init__(self, context: WorkloadContext) -> None:
        client = context.slots[0].client
        self._redis = connect(context, DATABASE) if find_spec("redis") else None
        store: Store = PlainRegisters(client, DATABASE) if self._redis is None else RedisPyRegisters(self._redis)
        options = RegisterOptions(rate_per_s=context.rate_per_s * (1 - RACES_RATE_SHARE))
        super().__init__(context.recorder, [store], context.shards, context.seed, options)
        # Configuring a database discards its keys, and only a temporary cluster has small limits.
        databases = DATABASES if context.processes and context.processes.small_limits else [WRITE_THROUGH]
        self._races = RacingWriters(context._replace(rate_per_s=context.rate_per_s * RACES_RATE_SHARE), databases, self)

    async def open(self) -> None:
        await self._races.open()  # It also configures the registers' database.

    async def run(self) -> None:
        await self.run_clients([super().run(), self._races.run()])

    async def before_rounds(self, effects: Effect) -> None:
        await run_together([super().before_rounds(effects), self._races.before_rounds(effects)])

    async def read_back(self) -> None:
        await run_together([super().read_back(), self._races.read_back()])

    async def close(self) -> None:
        await self._races.close()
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


def check_history(history: History, path: Path) -> CheckResult:
    """Check the registers and the racing writers, each on their own operations."""
    of_races = [operation for operation in history.operations if operation.f in OPERATIONS]
    of_registers = [operation for operation in history.operations if operation.f not in OPERATIONS]
    races = check_races(structs.replace(history, operations=of_races), path)
    check = check_registers(structs.replace(history, operations=of_registers), path, faults_abort_cas=True)
    counts = {
        name: getattr(check.result, name) + getattr(races.result, name) for name in ("operations", "unknown", "failed")
    }
    check = replace(
        check, result=structs.replace(check.result, **counts), guarantees=[*check.guarantees, *races.guarantees]
    )
    return check.with_findings([*races.witnesses()], [], lost=0)


NOT_SIMULATED = "Only the workload `redis` has these registers, and the simulator runs `cache` in its place."
WORKLOAD = WorkloadSpec(
    RedisWorkload,
    check_history,
    simulated=False,
    canary=RedisLine,
    guarantees=(
        DURABLE._replace(bug="cache-misses-the-store", needs_processes=NOT_SIMULATED),
        LINEARIZABLE._replace(bug="cache-misses-the-store", needs_processes=NOT_SIMULATED),
        *GUARANTEES,
    ),
    not_checked=NOT_CHECKED,
)
