"""Runs sequences while faults are injected, on real nodes and in the simulator.

A *lane* runs one sequence after another. A sequence takes a round of steps, waits for a fault, and compares the
contents. After a few rounds it removes its objects. Those that are alive when the cluster has healed get a last round.

If the plan has a budget of steps, the lanes do not wait between their rounds, and `pacing.py` decides when they run.

In a *lull*, every lane starts a timer, and then sends nothing until it is overdue. The faults meanwhile meet quiet
shards, whose time no write commits.
"""

import asyncio
import itertools
import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from random import Random
from types import MappingProxyType
from typing import NamedTuple

from tenfold.chaos.selftest.history import SEQUENCE, Recorder
from tenfold.chaos.selftest.sequences.dice import Conditions, Dice
from tenfold.chaos.selftest.sequences.failed_writes import FailedWrites
from tenfold.chaos.selftest.sequences.generator import StepGenerator
from tenfold.chaos.selftest.sequences.leaders import Leaders
from tenfold.chaos.selftest.sequences.orders import OrderCounts
from tenfold.chaos.selftest.sequences.pacing import Pacing
from tenfold.chaos.selftest.sequences.replies import Incomparable, NotServed
from tenfold.chaos.selftest.sequences.sequence import AGE_S_MAX, CALL_DEADLINE_S, RunningSequence, Stage
from tenfold.chaos.selftest.sequences.specified_table import LULL_TIMER_S, SKEWED_CLOCK_RATIO, SpecifiedTable
from tenfold.chaos.selftest.sequences.steps import CONTENTS, REMOVE, Loss, Script, Step
from tenfold.chaos.selftest.sequences.table import VARIANTS, Side, Table
from tenfold.chaos.selftest.sequences.turns import Turns
from tenfold.chaos.selftest.specification import MARGIN_S
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, TaskStarter, run_together, start_task
from tenfold.client.client import Client

ROUNDS = (3, 7)
ROUNDS_AGE_S_MAX = 0.6 * AGE_S_MAX
"""On a slow host, a sequence cuts its rounds short, so that its ending is still compared."""
STEP_PAUSE_S_MAX = 0.2
"""Spreads a round over time, so that faults also hit requests in flight."""
REST_S_MAX = 0.5
"""A pause lasts at least as long as the twin's last step, which leaves more of a busy host to the workloads."""
FAULT_WAIT_S = 4.0
ANNOUNCED_FAULT_WAIT_S = 0.6 * CALL_DEADLINE_S
"""How long a reply is held back for a fault that is being staged. Its retry needs the rest of the deadline."""
FAULT_POLL_S = 0.2
READ_RETRY_S = 0.3
STOP_GRACE_S = 1.0
FINAL_READ_ATTEMPTS = 4
LULL_LED_S = (LULL_TIMER_S + 1.2 * MARGIN_S) / SKEWED_CLOCK_RATIO
"""A lull ends once the shards have had leaders for so long."""
LULL_S_MAX = 15.0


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
    lanes_min: int = 0
    """Each service has at least this many lanes."""
    turns: int | None = None
    """How many lanes of a service take a step at once. By default, all do."""
    steps: int = 0
    """The budget of each service, for the start and for each fault. 0 is for a schedule that does not wait for it."""
    lull_at_s: float = math.inf
    """When the lull begins. It is of use only if nothing else writes to the cluster."""

    def count_lanes(self, table: type[Table]) -> int:
        share = self.intensity / len({other.service for other in self.tables})
        of_service = sum(other.sequences for other in self.tables if other.service == table.service)
        return math.ceil(max(share * table.sequences, self.lanes_min * table.sequences / of_service))


class Generated(NamedTuple):
    """A sequence with the sources of its steps and of its pauses."""

    table: type[Table]
    sequence: RunningSequence
    generator: StepGenerator
    pace: Random


def _while_young(sequence: RunningSequence, steps: Iterator[Step]) -> Iterator[Step]:
    for step in steps:
        yield step
        if sequence.age_s > ROUNDS_AGE_S_MAX:
            return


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
            recorder, cluster.new_client, twin.start, count_faults, self._wait_for_fault, self._elapsed_s, Counter()
        )
        services = [table.service for table in plan.tables]
        self._pacing = Pacing(services, plan.steps, self._stage.compared_steps, count_faults)
        self._sides: list[Side] = []
        self._shared: dict[tuple[str, bool], object] = {}
        self._alive: dict[RunningSequence, StepGenerator | None] = {}  # A script has no generator.
        turns = plan.turns or sum(map(plan.count_lanes, plan.tables))
        self._turns = {table.service: Turns(turns) for table in plan.tables}
        self._failed_writes = FailedWrites(self._begin_again)
        self._numbers = {table: itertools.count(1) for table in plan.tables}
        self._orders = {table: OrderCounts() for table in plan.tables}
        self._first_sequences: list[Generated] = []  # one for each lane
        self._highest_number = 0
        self._began_ns = 0
        self._leaders = Leaders(lambda: recorder.now_ns() / 1e9)
        self._following: list[asyncio.Task[None]] = []
        self._is_specified = any(issubclass(table, SpecifiedTable) for table in plan.tables)
        self._lull: dict[RunningSequence, bool] = {}  # whether each sequence that has joined it still rests

    def _elapsed_s(self) -> float:
        return (self.recorder.now_ns() - self._began_ns) / 1e9

    async def open(self) -> None:
        for service in dict.fromkeys(table.service for table in self._plan.tables):
            self.recorder.record(SEQUENCE, "invoke", service)
        for access, is_twin in zip(self._accesses, (False, True), strict=True):
            self._sides.append(
                Side(access.new_client(), is_twin, self._plan.conditions, access.variables, self._leaders)
            )
        await run_together(
            access.start(self._prepare(side), "sequences")
            for access, side in zip(self._accesses, self._sides, strict=True)
        )
        if self._is_specified:
            self._following.append(self._start(self._leaders.follow(self._sides[0].client), "leaders"))
        self._began_ns = self.recorder.now_ns()
        plan = self._plan
        if plan.script is None:
            lanes = [table for table in plan.tables for _ in range(plan.count_lanes(table))]
            self._first_sequences = list(map(self._generate, lanes))

    async def sprint(self, timeout_s: float, must_end: Callable[[], bool] = lambda: False) -> None:
        """Take steps without a pause, until every service has spent its budget."""
        await self._pacing.sprint(timeout_s, must_end)

    def expecting_fault(self, *, holds_to_end: bool = False) -> AbstractAsyncContextManager[None]:
        """Return a context for injecting one fault. The lanes hold until it hits, or until the context ends."""
        lanes = [sequence for sequence in self._alive if not sequence.has_ended]
        return self._pacing.holding(lanes, outlasts_fault=holds_to_end)

    async def _prepare(self, side: Side) -> None:
        await side.client.start()
        for table in self._plan.tables:
            if not (side.is_twin and issubclass(table, SpecifiedTable)):
                self._shared[table.name, side.is_twin] = await table.prepare(side)

    async def run(self) -> None:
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
        await run_together(map(self._run_lane, self._first_sequences))

    def _generate(self, table: type[Table]) -> Generated:
        number = next(self._numbers[table])
        seed = f"{self._plan.seed}/{table.name}/{number}"
        sequence = self._begin(table, number)
        generator = StepGenerator(table, Dice(seed, self._plan.conditions), self._orders[table], sequence.can_retry)
        self._alive[sequence] = generator
        return Generated(table, sequence, generator, Random(f"{seed}/pace"))

    def _begin(self, table: type[Table], number: int) -> RunningSequence:
        sides = self._sides[:1] if issubclass(table, SpecifiedTable) else self._sides
        cluster, *twins = (table(side, number, self._shared[table.name, side.is_twin]) for side in sides)
        sequence = RunningSequence(self._stage, cluster, twins[0] if twins else None)
        self._alive[sequence] = None
        self._highest_number = max(self._highest_number, number)
        return sequence

    def _begin_again(self, script: Script) -> RunningSequence:
        unused_number = (self._highest_number // VARIANTS + 1) * VARIANTS + script.number % VARIANTS
        return self._begin(self._table_of(script), unused_number)

    def _table_of(self, script: Script) -> type[Table]:
        return next(table for table in self._plan.tables if table.name == script.table)

    async def _run_lane(self, generated: Generated) -> None:
        while True:
            table, sequence, generator, pace = generated
            run_steps = partial(self._run_steps, sequence, generator, pace)
            for _ in range(pace.randint(*ROUNDS)):
                faults = sequence.faults_checked
                last = await run_steps(_while_young(sequence, generator.draw_round()))
                if sequence.age_s > ROUNDS_AGE_S_MAX:
                    break
                if self._plan.steps:
                    continue
                has_waited = last is not None and last.loss is Loss.IN_FAULT
                if not has_waited and not sequence.has_ended:
                    await self._wait_for_fault(faults)
                if self._stage.count_faults() == faults:  # A fault brings a comparison of its own.
                    await run_steps(iter([Step(CONTENTS)]))
            await run_steps(itertools.chain(generator.draw_ending(), [Step(CONTENTS)]))
            if self.stopping.is_set():
                return
            await self._perform(sequence, Step(REMOVE))
            await sequence.close()
            del self._alive[sequence]
            self._failed_writes.collect(sequence, is_healed=False)
            await self.wait_for_stop(READ_RETRY_S)
            generated = self._generate(table)

    async def _run_steps(
        self, sequence: RunningSequence, generator: StepGenerator, pace: Random, steps: Iterator[Step]
    ) -> Step | None:
        """Take each step in a turn, and compare the contents after each fault. Return the last step that ran."""
        last = None
        has_just_compared = False  # Frequent faults must leave time for other steps.
        while not sequence.has_ended and not self.stopping.is_set():
            await self._wait_for_pacing(sequence, generator)
            async with self._turns[sequence.service].take() as pass_turn_on:
                if self.quiet or self.stopping.is_set() or not self._may_step(sequence):
                    continue
                if self._stage.count_faults() > sequence.faults_checked and not has_just_compared:
                    generator.note_fault()
                    step = Step(CONTENTS)
                elif drawn := next(steps, None):
                    step = last = drawn
                else:
                    break
                if step.loss is Loss.IN_FAULT and self._plan.steps:  # Such steps are taken when a fault is near.
                    step = Step(step.operation, step.arguments, Loss.AT_ONCE)
                elif step.loss is Loss.IN_FAULT:
                    pass_turn_on()
                has_just_compared = step.operation == CONTENTS
                if has_just_compared:
                    await self._compare_contents(sequence)
                else:
                    await self._perform(sequence, step)
                if not self._pacing.is_sprinting and not self._pacing.is_holding:
                    rest_s = min(REST_S_MAX, sequence.twin_latency_s)
                    await self.wait_for_stop(max(rest_s, pace.uniform(0, STEP_PAUSE_S_MAX)))
        return last

    def _may_step(self, sequence: RunningSequence) -> bool:
        """An old sequence needs no budget, because it must reach its end before it is dropped."""
        is_old = sequence.age_s > ROUNDS_AGE_S_MAX
        return not self._pacing.is_holding if is_old else self._pacing.may_step(sequence.service)

    async def _wait_for_pacing(self, sequence: RunningSequence, generator: StepGenerator) -> None:
        """Wait until the lane may take its next step. If a fault is announced meanwhile, take the step for that."""
        pacing = self._pacing
        await self._wait_while_quiet()
        if self._is_in_lull() and sequence not in self._lull:
            await self._rest_through_lull(sequence, generator)
        while not self._may_step(sequence) and not self.stopping.is_set():
            if pacing.is_expected(sequence) and (step := generator.draw_before_fault()):
                if step.loss is Loss.IN_FAULT:
                    pacing.note_arrival(sequence)
                await self._perform(sequence, step)
            pacing.note_arrival(sequence)
            await asyncio.sleep(FAULT_POLL_S)

    def _is_in_lull(self) -> bool:
        has_begun = self._is_specified and self._elapsed_s() >= self._plan.lull_at_s
        return has_begun and (not self._lull or any(self._lull.values()))

    async def _rest_through_lull(self, sequence: RunningSequence, generator: StepGenerator) -> None:
        self._lull[sequence] = True
        if step := generator.draw_timer(LULL_TIMER_S):
            await self._perform(sequence, step)
        now_s = self._leaders.now_s
        began_s = now_s()
        while self._leaders.led_s(sequence.shards(), began_s, now_s()) < LULL_LED_S and now_s() < began_s + LULL_S_MAX:
            if await self.wait_for_stop(FAULT_POLL_S):
                break
        await self._compare_contents(sequence)
        self._lull[sequence] = False

    async def _wait_while_quiet(self) -> None:
        while self.quiet:
            await asyncio.sleep(FAULT_POLL_S)

    async def _perform(self, sequence: RunningSequence, step: Step) -> bool:
        await self._wait_while_quiet()
        self.calls_in_progress += 1
        try:
            return await sequence.perform(step)
        finally:
            self.calls_in_progress -= 1

    async def become_idle(self) -> bool:
        await self.silence_clients()
        return True

    async def _wait_for_fault(self, known_faults: int) -> None:
        wait_s = ANNOUNCED_FAULT_WAIT_S if self._pacing.is_holding else FAULT_WAIT_S
        for _ in range(round(wait_s / FAULT_POLL_S)):
            is_resting = self.quiet or self._is_in_lull()
            if self._stage.count_faults() > known_faults or is_resting or await self.wait_for_stop(FAULT_POLL_S):
                return

    async def _compare_contents(self, sequence: RunningSequence) -> None:
        """Read until the cluster answers. Objects that have become unreadable thus stay for `read_back`."""
        while not self.stopping.is_set() and not await self._perform(sequence, Step(CONTENTS)):
            await self.wait_for_stop(READ_RETRY_S)

    async def _replay(self, script: Script) -> None:
        sequence = self._begin(self._table_of(script), script.number)
        for step in script.steps:
            await self.wait_for_stop(step.at_s - self._elapsed_s())
            await sequence.perform(step)

    async def read_back(self) -> None:
        ended_earlier = {sequence for sequence in self._alive if sequence.has_ended}
        await run_together(self._start(self._finish(*alive), "sequences") for alive in self._alive.items())
        for sequence in self._alive:
            self._failed_writes.collect(sequence, is_healed=sequence not in ended_earlier)
        await self._start(self._failed_writes.rerun(), "sequences")

    async def _finish(self, sequence: RunningSequence, generator: StepGenerator | None) -> None:
        """Compare the contents, and take further steps, which show the state that no read returns."""
        for attempt in range(1, FINAL_READ_ATTEMPTS + 1):
            is_last = attempt == FINAL_READ_ATTEMPTS
            if await self._perform_in_turn(sequence, Step(CONTENTS), Incomparable if is_last else None):
                break
            await asyncio.sleep(attempt * attempt * READ_RETRY_S)
        else:
            return
        steps: Iterable[Step] = ()
        if generator is not None:
            generator.note_fault()
            if not self._plan.steps and not generator.ends_early():  # A budget has paid for steps after each fault.
                steps = _while_young(sequence, generator.draw_round())
            steps = itertools.chain(steps, generator.draw_ending())
        for step in itertools.chain(steps, [Step(CONTENTS), Step(REMOVE)]):
            await self._perform_in_turn(sequence, Step(step.operation, step.arguments), NotServed)

    async def _perform_in_turn(
        self, sequence: RunningSequence, step: Step, inexcusable: type[Incomparable] | None
    ) -> bool:
        async with self._turns[sequence.service].take():
            return await sequence.perform(step, inexcusable=inexcusable)

    async def close(self) -> None:
        for task in self._following:
            task.cancel()
        await asyncio.gather(*self._following, return_exceptions=True)
        self._following.clear()
        await run_together(self._start(sequence.close(), "close") for sequence in self._alive)
        for access, side in zip(self._accesses, self._sides, strict=False):
            await access.start(side.client.close(), "close")
        self._alive.clear()
        self._sides.clear()
