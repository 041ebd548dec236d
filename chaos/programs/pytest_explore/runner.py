"""The explorer's `Runner` for a test, which runs in pytest's process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field

from tenfold.chaos.programs.explore.comparison import Dump
from tenfold.chaos.programs.explore.runs import Run
from tenfold.chaos.programs.gating.call_site import CallSite
from tenfold.chaos.programs.gating.driver import Driver
from tenfold.chaos.programs.gating.node_gate import open_gates
from tenfold.chaos.programs.gating.pacing import Pacing, Shortcut
from tenfold.chaos.programs.gating.plan import Plan, Point
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.chaos.programs.in_process.pytest_plugin.messages import (
    Case,
    Checkpoint,
    Continue,
    Ending,
    Origin,
    Phase,
    RunTest,
)
from tenfold.chaos.programs.pytest_explore.fixture_data import FixtureData
from tenfold.chaos.programs.pytest_explore.pytest_process import PytestProcess
from tenfold.chaos.programs.pytest_explore.recording import PROCESS, Recording
from tenfold.chaos.programs.pytest_explore.transactions import Enclosure
from tenfold.client.client import Client
from tenfold.client.dump import dump
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.proto.gen.trace_pb2 import TracedRequest

INTERRUPT_INTERVAL_S = 1.0


@dataclass(frozen=True)
class Bench:
    """What the runs of all tests share. `timeout_s` is how much longer than its first run a rerun may take."""

    process: PytestProcess
    cluster: LocalCluster
    client: Client
    fixtures: FixtureData
    timeout_s: float


@dataclass(frozen=True)
class Pause:
    """Makes all requests wait once the one at `point` has arrived, so that time passes but none overtakes it."""

    point: Point
    duration_s: float


@dataclass
class Attempt:
    """One execution of a test, before it is judged."""

    run: Run
    recording: Recording
    start_s: float
    end_s: float
    delay_s: float
    """For how long the faults kept the test waiting."""
    shared_setup_s: float
    had_old_fixtures: bool
    checkpoints: dict[int, Dump] = field(default_factory=dict)
    """The data before each of the steps that were asked for."""

    @property
    def has_passed(self) -> bool:
        ending = self.recording.ending
        return ending.raised is None and not ending.is_skipped


class CaseRunner:
    """Runs one test again and again, each time with the data of its shared fixtures."""

    def __init__(self, case: Case, bench: Bench) -> None:
        self.run_count = 0
        self.needs_fresh_fixtures = False
        self._case = case
        self._bench = bench
        self._first_duration_s = 0.0
        self._compares_data = True
        self._origins: dict[int, Origin] = {}

    def origin_of(self, request: Request) -> Origin:
        """Return the origin of a request of any run."""
        return self._origins.get(request.message.id, Origin())

    async def attempt(
        self,
        plan: Plan,
        pacing: Pacing,
        *,
        is_rerun: bool = True,
        is_fresh: bool = False,
        checkpoints: Collection[int] = (),
        pause: Pause | None = None,
    ) -> Attempt:
        """Run the test. pytest reports the last attempt that is no rerun, and lets it take any time."""
        process, fixtures = self._bench.process, self._bench.fixtures
        await fixtures.prepare(
            self._case.node_id, has_faults=bool(plan), is_fresh=is_fresh or self.needs_fresh_fixtures
        )
        driver = Driver(plan, process, pacing)
        run = Run(plan, driver.trace, shortcuts=pacing.shortcuts & {Shortcut.SHORT_BACKOFF} if plan else frozenset())
        process.begin_run()
        process.before_request = None if pause is None else lambda message: _wait_at(pause, run.trace, message)
        command = RunTest(self._case.node_id, is_rerun, bool(run.shortcuts), list(checkpoints))
        dumps: dict[int, Dump] = {}
        start_s = time.time()
        async with open_gates(self._bench.cluster, driver), driver.running():
            watchdog = asyncio.create_task(self._interrupt_when_late(driver)) if is_rerun else None
            try:
                ending, enclosure = await self._follow(command, run, dumps)
            finally:
                if watchdog is not None:
                    watchdog.cancel()
        if not is_rerun:
            self._first_duration_s = time.time() - start_s - process.shared_setup_s
        self.run_count += 1
        self._origins |= process.origins
        self._add_origins(run.trace)
        recording = Recording(run.trace, ending, process.origins, *enclosure)
        return Attempt(
            run,
            recording,
            start_s,
            time.time(),
            driver.delay_s,
            process.shared_setup_s,
            fixtures.has_old_fixtures,
            dumps,
        )

    async def _follow(self, command: RunTest, run: Run, dumps: dict[int, Dump]) -> tuple[Ending, Enclosure]:
        """Have the test run. Return its ending, and the requests that its own transaction enclosed."""
        process = self._bench.process
        enclosure = Enclosure(frozenset(), {})
        message = await process.exchange(command)
        while not isinstance(message, Ending):
            if isinstance(message, Checkpoint):
                if (data := await self._dump()) is not None:
                    dumps[message.step] = data
            else:
                has_body_ended = process.phase is Phase.BODY and message.phase is Phase.TEARDOWN
                await self._bench.fixtures.note_phase(message)
                process.enter(message.phase)
                if has_body_ended:
                    enclosure = process.transactions.end_body()
                    if not command.is_rerun:
                        self._compares_data = process.has_changed_data and bool(run.trace.shapes)
                    run.data = await self._dump() if self._compares_data else None
            message = await process.exchange(Continue())
        return message, enclosure

    async def _dump(self) -> Dump | None:
        with suppress(TenfoldError):  # The test's assertions are the check, and the data only adds to them.
            return await dump(self._bench.client)
        return None

    async def _interrupt_when_late(self, driver: Driver) -> None:
        """Interrupt a rerun that hangs, and then each cleanup that does. A shared fixture may take any time."""
        process = self._bench.process
        timeout_s = self._bench.timeout_s + self._first_duration_s
        elapsed_s = 0.0
        while True:
            await asyncio.sleep(INTERRUPT_INTERVAL_S)
            elapsed_s += 0.0 if process.phase is Phase.SHARED_FIXTURE else INTERRUPT_INTERVAL_S
            if elapsed_s > timeout_s + driver.delay_s:
                process.interrupt()
                elapsed_s -= timeout_s

    def _add_origins(self, trace: Trace) -> None:
        threads = set()
        kept = (request for calls in trace.shapes.values() for request in calls.kept)
        for request in (*trace.hits.values(), *trace.requests, *kept):
            origin = self.origin_of(request)
            request.call_site = origin.site and CallSite(*origin.site, origin.context)
            threads.add(origin.thread)
        if len(threads - {0}) > 1:
            trace.concurrent_actors.add(PROCESS)


def _wait_at(pause: Pause, trace: Trace, message: TracedRequest) -> None:
    if trace.next_point(trace.shape_of(PROCESS, message)) == pause.point:
        time.sleep(pause.duration_s)  # This blocks the event loop, and with it every request at the gate.
