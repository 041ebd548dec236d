"""The generated sequences in the simulator. Their twin is a second cluster, of one node, on the same event loop.

They get a simulation of their own, with the seed's faults. The limits that a workload draws would refuse most of
their requests, and further traffic would change what every seed and every saved case does.
"""

import asyncio
import itertools
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.bugs.patch import Patch
from tenfold.chaos.selftest.checkers.guarantees import Assessment
from tenfold.chaos.selftest.checkers.result import verdict_for
from tenfold.chaos.selftest.history import Event
from tenfold.chaos.selftest.sequences.findings import Findings, check_sequences
from tenfold.chaos.selftest.sequences.runner import Access, Plan, SequenceRunner
from tenfold.chaos.selftest.sequences.sequence import CALL_DEADLINE_S
from tenfold.chaos.selftest.service import services_of, transparency_of
from tenfold.chaos.selftest.sim.cluster import SimCluster
from tenfold.chaos.selftest.sim.faults.profiles import MIXED
from tenfold.chaos.selftest.sim.oracles.failures import Failure, FailureKind
from tenfold.chaos.selftest.sim.runtime.clock import WALL_START_MS, HostClock
from tenfold.chaos.selftest.sim.runtime.transcript import Transcript
from tenfold.chaos.selftest.sim.workloads.base import SimulatedWorkload, find_workload_class
from tenfold.client.client import Client
from tenfold.client.stream import events, producer, transactions, window_worker, windowed
from tenfold.cluster.limits import DEFAULT, KIB, Limits

INTENSITY = 0.3
"""A seed has few sequences, because a search has many seeds. A short run has fewer still."""
CLOCK_READERS = (events, producer, window_worker, windowed)


def limits_for_sequences(drawn: Limits) -> Limits:
    """Return the shipped limits, except those of recovery, which no client can notice."""
    return replace(
        DEFAULT,
        segment_bytes=64 * KIB,
        flush_log_bytes=32 * KIB,
        log_entries_kept_max=drawn.log_entries_kept_max,
        down_after_ms=max(drawn.down_after_ms, 2 * DEFAULT.suspect_after_ms),
    )


def _access(cluster: SimCluster) -> Access:
    cluster.add_client_processes(1)
    (process,) = cluster.client_processes
    names = (f"sequences/{number}" for number in itertools.count())

    def new_client() -> Client:
        addresses = list(cluster.network.names)
        return cluster.client(next(names), addresses, process.clock, deadline_s=CALL_DEADLINE_S, limits=DEFAULT)

    return Access(new_client, partial(cluster.loop.start, process))


class SimulatedSequences(SimulatedWorkload):
    """Runs a plan of sequences in place of a workload."""

    name = "sequences"
    timeout_s = 400.0

    def __init__(self, cluster: SimCluster, plan: Plan, duration_s: float, count_faults: Callable[[], int]) -> None:
        super().__init__(cluster, plan.seed, MIXED, clients=1, rate_per_s=1, duration_s=duration_s)
        loop = cluster.loop
        self._plan = plan
        self._count_faults = count_faults
        self._services = services_of(table.service for table in plan.tables)
        self._twin = SimCluster(
            loop, Transcript(lambda: loop.now), plan.seed, DEFAULT, nodes=1, shards=cluster.shards, replicas=1
        )
        self._patches = [
            Patch(transactions, "time", SimpleNamespace(time_ns=lambda: 0)),
            *(Patch(module, "time", lambda: WALL_START_MS / 1000 + loop.now) for module in CLOCK_READERS),
            # Simulated wall clocks otherwise start a day apart, and expiry would differ without any fault.
            Patch(HostClock, "wall_ms", lambda clock: WALL_START_MS + int(1000 * loop.now) + clock.wall_offset_ms),
        ]
        for service in self._services:
            if (workload_class := find_workload_class(service)) and workload_class.sidecar_factories:
                self._patches += workload_class.scale_down_patches
                cluster.sidecar_factories += workload_class.sidecar_factories
                self._twin.sidecar_factories += workload_class.sidecar_factories

    @property
    def patches(self) -> list[Patch]:
        return self._patches

    async def start(self) -> asyncio.Task[None]:
        self._twin.boot(*self._twin.hosts)
        accesses = _access(self.cluster), _access(self._twin)
        self._driver = SequenceRunner(self.recorder, self._plan, *accesses, self._count_faults)
        await self._driver.open()
        return self.cluster.loop.create_task(self._driver.run(), name="load")

    async def read_back(self) -> None:
        await super().read_back()
        await super().close()  # Its clients would keep writing while the replicas are compared.

    async def close(self) -> None:
        await super().close()
        await self._twin.close()

    def findings(self) -> Findings:
        return check_sequences(self.history(), transparency_of(self._services))

    def assess_guarantees(self, steps: Sequence[Event] = ()) -> Sequence[Assessment]:
        return self.findings().rows

    def violations(self) -> list[Failure]:
        return self._twin.oracles.violations

    def check_partial_history(self) -> list[Failure]:
        return self._differences(self.findings())

    def check_history(self, *, complete: bool) -> tuple[Verdict, int, list[Failure]]:
        findings = self.findings()
        violations = [*self._differences(findings), *self.violations()]
        verdict = verdict_for([violation.text for violation in violations], findings.undecided)
        return verdict, 0, violations + FailureKind.UNDECIDED.failures(findings.undecided)

    def _differences(self, findings: Findings) -> list[Failure]:
        return FailureKind.DIFFERS_FROM_TWIN.failures(
            "\n".join([f"{witness.guarantee}: {witness.text}", *witness.story]) for witness in findings.violations
        )
