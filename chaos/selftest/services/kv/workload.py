"""The `kv` workload: clients put, get, compare-and-set and delete a few keys, which must be linearizable.

This is the generic register workload, with a watcher of its keys and the side checks of pairs.
The simulator runs the same parts in `sim/services/kv`.
"""

import asyncio
from random import Random
from types import MappingProxyType
from typing import cast

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.register import REGISTER_GUARANTEES, check_registers
from tenfold.chaos.selftest.history import PROBE, EventFields, Operation
from tenfold.chaos.selftest.scenarios.scenario import Violated
from tenfold.chaos.selftest.scenarios.steps import eventually
from tenfold.chaos.selftest.services.kv.probes import DURABLE, WATCHED
from tenfold.chaos.selftest.services.kv.side_checks import SideChecks
from tenfold.chaos.selftest.services.kv.stalled_watch import STALLED_WATCH
from tenfold.chaos.selftest.services.kv.watcher import Watcher
from tenfold.chaos.selftest.workloads.generic.clients import abandon_after, start_task
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadContext, WorkloadSpec
from tenfold.chaos.selftest.workloads.generic.register import (
    OPERATION_WEIGHTS,
    RegisterOptions,
    RegisterWorkload,
    Store,
    keys_in_shard,
)
from tenfold.client.kv import Kv
from tenfold.client.kv.results import Delete
from tenfold.cluster.errors import TenfoldError

SIDE_CHECKS = ("pair", "look_at_pairs")
"""The check of stale reads is left to a probe, because it assumes that messages are not delayed."""
SIDE_CHECKED_SHARDS_MAX = 3
"""Each shard's side checks add to the requests of the workload."""
DELETE_WEIGHT = 6
SPREAD_OPERATIONS_PER_KEY = 4
IMPATIENT_SHARE = 0.025
"""The share of writes whose caller gives up after one of `PATIENCES_S`.

The client retries through a failover, so no outcome would be unknown otherwise."""
PATIENCES_S = (0.0005, 0.002, 0.01, 0.2)


class KvWorkload(RegisterWorkload):
    """Runs the registers, the watcher and the side checks on real processes."""

    operation_weights = MappingProxyType({**OPERATION_WEIGHTS, "delete": DELETE_WEIGHT})

    def __init__(self, context: WorkloadContext) -> None:
        stores = [slot.client.kv for slot in context.slots]
        options = RegisterOptions(rate_per_s=context.rate_per_s)
        starts = [slot.start for slot in context.slots]
        super().__init__(context.recorder, stores, context.shards, context.seed, options, starts)
        self.shares_lanes = any(slot.zone for slot in context.slots)
        self._kv = stores[-1]
        self._random = Random(f"{context.seed}/patience")
        # Clean restarts must leave no outcome unknown, which an impatient caller would hide. Under the light load of
        # the fault `zone`, the pause after such a call would look like an outage.
        may_lose_replies = context.processes is None or bool(set(context.processes.faults) - {"rolling", "zone"})
        self._impatient_share = IMPATIENT_SHARE if may_lose_replies else 0.0
        # Beside many other workloads, even one shard's side checks would send more than all registers together.
        has_full_rate = context.processes is None or context.processes.intensity == 1
        self._side_checked_shards = SIDE_CHECKED_SHARDS_MAX if has_full_rate else 0
        self._prefix = f"chaos/{context.seed}/"
        self._writes: list[Operation] = []
        self._watcher = Watcher(context.shards)
        # Lease reads are left to a probe too, because followers wait for a dead leader's lease before they replace it.
        self._side_checks = SideChecks(
            self, context.seed, context.shards, lambda: self.recorder.now_ns() / 1e9, ["linearizable"], self._report
        )

    def _report(self, guarantee: Guarantee, text: str) -> None:
        lost_writes = 1 if guarantee is DURABLE else 0
        self.recorder.record(PROBE, "fail", guarantee.full_name("kv"), note=text, lost_writes=lost_writes)

    async def execute(self, store: Store, f: str, key: str, request: EventFields) -> EventFields:
        is_impatient = f != "get" and self._random.random() < self._impatient_share
        async with abandon_after(self._random.choice(PATIENCES_S) if is_impatient else None):
            return await (
                self._delete(cast(Kv, store), key) if f == "delete" else super().execute(store, f, key, request)
            )

    async def _delete(self, kv: Kv, key: str) -> EventFields:
        (result,) = await kv.batch([Delete(key)], deadline_s=self._options.deadline_s)  # It returns the version.
        return {"version": result.version}

    def on_acknowledged(self, key: str, value: str, version: int) -> None:
        self._writes.append(Operation(0, "put", key, "ok", 0, 0, 0, 0, value=value, version=version))

    async def open(self) -> None:
        """Start the watcher, and wait for it so that it sees every write."""
        self._watcher_task = start_task(self._watcher.run(self._kv, self._prefix.encode()), "watcher")
        await self._watcher.started.wait()

    async def run(self) -> None:
        lanes = self.lanes[: self._side_checked_shards]
        checks = [self._side_checks.checks[name](self._kv, lane.shard) for lane in lanes for name in SIDE_CHECKS]
        await self.run_clients([super().run(), *checks])

    async def read_back(self) -> None:
        await super().read_back()
        try:
            await self._side_checks.read_back(self._kv)
            for lane in self.lanes:
                await self._wait_for_watcher(lane.shard)
        except Violated as violation:
            self._report(WATCHED, str(violation))
        except TenfoldError as error:
            raise RecoveryError(f"the final reads of kv failed: {error.message}") from error
        else:
            for text in self._watcher.check(self._writes):
                self._report(WATCHED, text)

    async def _wait_for_watcher(self, shard: int) -> None:
        """Wait until the watcher has received a write that follows all others in the shard. Raises Violated."""
        key = next(keys_in_shard(shard, len(self.lanes), f"{self._prefix}end"))
        version = await self._kv.put(key, "end")

        async def has_caught_up() -> bool:
            await self._kv.put(key, "end")
            return self._watcher.has_reached(shard, version)

        await eventually(has_caught_up, f"the watch reported no further change in shard {shard}")

    async def close(self) -> None:
        self._watcher_task.cancel()
        await asyncio.gather(self._watcher_task, return_exceptions=True)
        for text in self._watcher.violations:
            self._report(WATCHED, text)


class SpreadKeys(RegisterWorkload):
    """The load of a comparison: puts and gets that are spread over many keys, and never conflict."""

    operation_weights = MappingProxyType({"put": 1, "get": 1})
    shares_lanes = True

    def __init__(self, context: WorkloadContext) -> None:
        stores, starts = [slot.client.kv for slot in context.slots], [slot.start for slot in context.slots]
        options = RegisterOptions(len(stores), SPREAD_OPERATIONS_PER_KEY, context.rate_per_s)
        super().__init__(context.recorder, stores, context.shards, context.seed, options, starts)


WORKLOAD = WorkloadSpec(
    lambda context: SpreadKeys(context) if context.is_compared else KvWorkload(context),
    check_registers,
    guarantees=REGISTER_GUARANTEES,
    is_direct=lambda operation: True,
    final_checks=[STALLED_WATCH],
    is_heavy=True,
)
