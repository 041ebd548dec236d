"""Runs sequences while faults are injected, on real nodes and in the simulator.

A *lane* runs one sequence after another. A sequence takes a round of steps, waits for a fault, and compares the
contents. After a few rounds it removes its objects. Those that are alive when the cluster has healed get a last round.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from random import Random
from types import MappingProxyType
from typing import NamedTuple

from tenfold.chaos.selftest.history import SEQUENCE, Recorder
from tenfold.chaos.selftest.sequences.dice import Conditions, Dice
from tenfold.chaos.selftest.sequences.failed_writes import FailedWrites
from tenfold.chaos.selftest.sequences.generator import draw_rounds
from tenfold.chaos.selftest.sequences.replies import Incomparable, NotServed
from tenfold.chaos.selftest.sequences.sequence import Stage, TwinSequence
from tenfold.chaos.selftest.sequences.steps import CONTENTS, REMOVE, Script, Step
from tenfold.chaos.selftest.sequences.table import VARIANTS, Side, Table
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, TaskStarter, run_together, start_task
from tenfold.client.client import Client

ROUNDS = (3, 7)
STEP_PAUSE_S_MAX = 0.2
"""Spreads a round over time, so that faults also hit requests in flight."""
REST_S_MAX = 0.5
"""After a step, a sequence rests for as long as the twin took, which leaves more of a busy host to the workloads."""
FAULT_WAIT_S = 4.0
FAULT_POLL_S = 0.2
READ_RETRY_S = 0.3
STOP_GRACE_S = 1.0
FINAL_READ_ATTEMPTS = 4


class Access(NamedTuple):
    """How to reach the cluster or its twin."""

    new_client: Callable[[], Client]
    start: TaskStarter = start_task
    """In the simulator, each side's clients run in a process of their own."""
    variables: Mapping[str, str] = MappingProxyType({})


class Plan(NamedTuple):
    """Which sequences to run."""

    tables: Sequence[type[Table]]
    seed: int
    conditions: Conditions
    intensity: float = 1.0
    """Scales the number of lanes."""
    script: Script | None = None
    """Replaces the generated sequences."""


class SequenceRunner(BaseWorkload):
    """The sequences of one run. `count_faults` returns how many faults have been injected so far."""

    def __init__(
        self, recorder: Recorder, plan: Plan, cluster: Access, twin: Access, count_faults: Callable[[], int]
    ) -> None:
        super().__init__(recorder)
        self._plan = plan
        self._accesses = cluster, twin
        self._start = cluster.start
        self._stage = Stage(
            recorder, cluster.new_client, twin.start, count_faults, self._wait_for_fault, self._elapsed_s
        )
        self._sides: list[Side] = []
        self._shared: dict[tuple[str, bool], object] = {}
        self._alive: dict[TwinSequence, Iterator[list[Step]]] = {}  # with their remaining rounds
        self._failed_writes = FailedWrites(self._begin_again)
        self._highest_number = 0
        self._began_ns = 0

    def _elapsed_s(self) -> float:
        return (self.recorder.now_ns() - self._began_ns) / 1e9

    async def open(self) -> None:
        for service in dict.fromkeys(table.service for table in self._plan.tables):
            self.recorder.record(SEQUENCE, "invoke", service)
        for access, is_twin in zip(self._accesses, (False, True), strict=True):
            self._sides.append(Side(access.new_client(), is_twin, self._plan.conditions, access.variables))
        await run_together(
            access.start(self._prepare(side), "sequences")
            for access, side in zip(self._accesses, self._sides, strict=True)
        )

    async def _prepare(self, side: Side) -> None:
        await side.client.start()
        for table in self._plan.tables:
            self._shared[table.name, side.is_twin] = await table.prepare(side)

    async def run(self) -> None:
        self._began_ns = self.recorder.now_ns()
        script = self._plan.script
        work = self._start(self._run_lanes() if script is None else self._replay(script), "sequences")
        await run_together([self._wait_unless_cancelled(work), self._cancel_after_stop(work)])

    async def _wait_unless_cancelled(self, work: asyncio.Task[None]) -> None:
        (outcome,) = await asyncio.gather(work, return_exceptions=True)
        if isinstance(outcome, Exception):
            raise outcome

    async def _cancel_after_stop(self, work: asyncio.Task[None]) -> None:
        """A step may be waiting for a shard that never returns. A script runs to its end."""
        await self.stopping.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(None if self._plan.script else STOP_GRACE_S):
                await work

    async def _run_lanes(self) -> None:
        tables = self._plan.tables
        share = self._plan.intensity / len({table.service for table in tables})
        lanes = []
        for table in tables:
            numbers = itertools.count(1)
            lanes += [self._run_lane(table, numbers) for _ in range(math.ceil(share * table.sequences))]
        await run_together(lanes)

    def _begin(self, table: type[Table], number: int, rounds: Iterator[list[Step]]) -> TwinSequence:
        cluster, twin = (table(side, number, self._shared[table.name, side.is_twin]) for side in self._sides)
        sequence = TwinSequence(self._stage, cluster, twin)
        self._alive[sequence] = rounds
        self._highest_number = max(self._highest_number, number)
        return sequence

    def _begin_again(self, script: Script) -> TwinSequence:
        unused_number = (self._highest_number // VARIANTS + 1) * VARIANTS + script.number % VARIANTS
        return self._begin(self._table_of(script), unused_number, iter(()))

    def _table_of(self, script: Script) -> type[Table]:
        return next(table for table in self._plan.tables if table.name == script.table)

    async def _run_lane(self, table: type[Table], numbers: Iterator[int]) -> None:
        for number in numbers:
            seed = f"{self._plan.seed}/{table.name}/{number}"
            pace = Random(f"{seed}/pace")
            rounds = draw_rounds(table, Dice(seed, self._plan.conditions))
            sequence = self._begin(table, number, rounds)
            for steps in itertools.islice(rounds, pace.randint(*ROUNDS)):
                await self._run_round(sequence, steps, pace)
                if self.stopping.is_set():
                    return
            await self._perform(sequence, Step(REMOVE))
            await sequence.close()
            del self._alive[sequence]
            self._failed_writes.collect(sequence, is_healed=False)
            await self.wait_for_stop(READ_RETRY_S)

    async def _run_round(self, sequence: TwinSequence, steps: Sequence[Step], pace: Random) -> None:
        for step in steps:
            if sequence.has_ended or await self.wait_for_stop(pace.uniform(0, STEP_PAUSE_S_MAX)):
                return
            if self._stage.count_faults() > sequence.faults_checked:
                await self._compare_contents(sequence)
            await self._perform(sequence, step)
        if not sequence.has_ended:
            await self._wait_for_fault(sequence.faults_checked)
            await self._compare_contents(sequence)

    async def _perform(self, sequence: TwinSequence, step: Step) -> bool:
        await self.wait_for_stop(min(REST_S_MAX, sequence.twin_latency_s))
        while self.quiet:
            await asyncio.sleep(FAULT_POLL_S)
        self.calls_in_progress += 1
        try:
            return await sequence.perform(step)
        finally:
            self.calls_in_progress -= 1

    async def become_idle(self) -> bool:
        await self.silence_clients()
        return True

    async def _wait_for_fault(self, known_faults: int) -> None:
        for _ in range(round(FAULT_WAIT_S / FAULT_POLL_S)):
            if self._stage.count_faults() > known_faults or self.quiet or await self.wait_for_stop(FAULT_POLL_S):
                return

    async def _compare_contents(self, sequence: TwinSequence) -> None:
        """Read until the cluster answers. Objects that have become unreadable thus stay for `read_back`."""
        while not self.stopping.is_set() and not await self._perform(sequence, Step(CONTENTS)):
            await self.wait_for_stop(READ_RETRY_S)

    async def _replay(self, script: Script) -> None:
        sequence = self._begin(self._table_of(script), script.number, iter(()))
        for step in script.steps:
            await self.wait_for_stop(step.at_s - self._elapsed_s())
            await sequence.perform(step)

    async def read_back(self) -> None:
        ended_earlier = {sequence for sequence in self._alive if sequence.has_ended}
        await run_together(self._start(self._finish(*alive), "sequences") for alive in self._alive.items())
        for sequence in self._alive:
            self._failed_writes.collect(sequence, is_healed=sequence not in ended_earlier)
        await self._start(self._failed_writes.rerun(), "sequences")

    async def _finish(self, sequence: TwinSequence, rounds: Iterator[list[Step]]) -> None:
        """Compare the contents, and take further steps, which show the state that no read returns."""
        for attempt in range(1, FINAL_READ_ATTEMPTS + 1):
            is_last = attempt == FINAL_READ_ATTEMPTS
            if await sequence.perform(Step(CONTENTS), inexcusable=Incomparable if is_last else None):
                break
            await asyncio.sleep(attempt * attempt * READ_RETRY_S)
        else:
            return
        for step in (*next(rounds, ()), Step(CONTENTS), Step(REMOVE)):
            await sequence.perform(Step(step.operation, step.arguments), inexcusable=NotServed)

    async def close(self) -> None:
        await run_together(self._start(sequence.close(), "close") for sequence in self._alive)
        for access, side in zip(self._accesses, self._sides, strict=False):
            await access.start(side.client.close(), "close")
        self._alive.clear()
        self._sides.clear()
