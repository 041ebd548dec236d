"""The explorer's `Runner` and `Actors` for a test, which runs in pytest's process."""

from __future__ import annotations

import asyncio
import os
import time
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import replace
from multiprocessing.connection import Connection
from typing import Any

from tenfold.chaos.explore.runs import Run
from tenfold.chaos.gating.driver import Driver
from tenfold.chaos.gating.node_gate import open_gates
from tenfold.chaos.gating.pacing import Pacing
from tenfold.chaos.gating.plan import Plan
from tenfold.chaos.gating.trace import Request
from tenfold.chaos.pytest_explore.messages import INTERRUPT, PROCESS, Case, Ending, Origin, Phase, RunTest
from tenfold.chaos.pytest_explore.propagation import has_failed_openly
from tenfold.chaos.report.user_test import ProcessRun
from tenfold.chaos.user_test.outcome import Failure
from tenfold.chaos.user_test.threads import threads_below
from tenfold.client.client import Client
from tenfold.client.dump import dump
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.proto.gen.trace_pb2 import TracedRequest

PROBE_TIMEOUT_S = 2.0
INTERRUPT_INTERVAL_S = 1.0


class PytestProcess:
    """The only actor. Its requests are spared unless the body of a test is running."""

    name = process = PROCESS
    failure = ""
    is_ready = True

    def __init__(self, control: Connection, probe: Connection) -> None:
        self.control = control
        self.phase = Phase.FIXTURE
        self.has_used_cluster = False
        """Whether anything but the setup of a shared fixture has sent a request since the last reset."""
        self.origins: dict[int, Origin] = {}
        """By the id of the request, for the runs of the current test."""
        self._probe = probe
        self._is_answer_overdue = False

    async def receive(self) -> Any:
        return await asyncio.to_thread(self.control.recv)

    def interrupt(self) -> None:
        self._probe.send(INTERRUPT)

    def origin_of(self, request: Request) -> Origin:
        return self.origins.get(request.message.id, Origin())

    def sender_of(self, message: TracedRequest) -> PytestProcess | None:
        self.has_used_cluster |= self.phase is not Phase.SHARED_FIXTURE and not message.is_housekeeping
        if self.phase is not Phase.BODY:
            return None
        if not message.is_housekeeping:
            port = message.client.rpartition(":")[2]
            self.origins[message.id] = self._ask_origin(int(port) if port.isdecimal() else 0)
        return self

    def _ask_origin(self, port: int) -> Origin:
        """Ask pytest's process. It cannot answer while a client waits for its reply without releasing the GIL."""
        if self._is_answer_overdue:
            if not self._probe.poll():
                return Origin()
            self._probe.recv()
        self._probe.send(port)
        self._is_answer_overdue = not self._probe.poll(PROBE_TIMEOUT_S)
        return Origin() if self._is_answer_overdue else self._probe.recv()

    def is_busy(self) -> bool:
        return sum(thread.is_running for thread in threads_below(os.getppid())) > 1  # This thread is among them.

    def is_concurrent(self) -> bool:
        return False  # pytest always has several threads, so the runner counts those that send requests.

    def killed(self) -> AbstractAsyncContextManager[None]:
        raise AssertionError("no plan for a test has a crash")


class CaseRunner:
    """Runs one test again and again. Each run that has used the cluster ends with a reset."""

    def __init__(self, case: Case, process: PytestProcess, cluster: LocalCluster, client: Client) -> None:
        self.run_count = 0
        self._case = case
        self._process = process
        self._cluster = cluster
        self._client = client
        self._timeout_s = case.timeout_s
        self._clean_write_count = 0
        self._clean_thread_errors: set[str] = set()

    async def run(self, plan: Plan, pacing: Pacing) -> Run:
        process = self._process
        driver = Driver(plan, process, pacing)
        run = Run(plan, driver.trace)
        start_s = time.time()
        process.phase = Phase.FIXTURE
        process.has_used_cluster |= self.run_count > 0 or self._case.is_marked
        async with open_gates(self._cluster, driver), driver.running():
            watchdog = asyncio.create_task(self._interrupt_when_late(driver))
            try:
                ending, is_reset_due = await self._follow(run)
            finally:
                watchdog.cancel()
        if not self.run_count:
            self._timeout_s += time.time() - start_s
        if not plan:
            self._clean_write_count = _count_writes(run)
            self._clean_thread_errors |= ending.thread_errors
        ending = replace(ending, thread_errors=ending.thread_errors - self._clean_thread_errors)
        self.run_count += 1
        self._add_origins(run)
        self._add_ending(run, ending, start_s)
        if is_reset_due:
            await self._cluster.reset()
            process.has_used_cluster = False
        return run

    async def _follow(self, run: Run) -> tuple[Ending, bool]:
        """Have the test run. Return its ending, and whether pytest was told to tear down all fixtures."""
        process = self._process
        is_reset_due = False
        process.control.send(RunTest(has_faults=bool(run.plan)))
        while isinstance(message := await process.receive(), Phase):
            has_body_ended = process.phase is Phase.BODY and message is Phase.TEARDOWN
            process.phase = message
            if has_body_ended and run.trace.shapes and self._case.budget_s > 0:
                with suppress(TenfoldError):  # The data only helps to explain a failure.
                    run.data = await dump(self._client)
            is_reset_due = process.has_used_cluster
            process.control.send(is_reset_due)
        return message, is_reset_due

    async def _interrupt_when_late(self, driver: Driver) -> None:
        """Interrupt a rerun that hangs, and then each cleanup that does. The first run may be in a debugger."""
        deadline_s = time.monotonic() + self._timeout_s
        while self.run_count:
            await asyncio.sleep(INTERRUPT_INTERVAL_S)
            if time.monotonic() > deadline_s + driver.delay_s:
                self._process.interrupt()
                deadline_s += self._timeout_s

    def _add_origins(self, run: Run) -> None:
        trace = run.trace
        threads = set()
        for request in (*trace.hits.values(), *(request for calls in trace.shapes.values() for request in calls.kept)):
            origin = self._process.origin_of(request)
            request.call_site = origin.call_site
            threads.add(origin.thread)
        if len(threads - {0}) > 1:
            trace.concurrent_actors.add(PROCESS)

    def _add_ending(self, run: Run, ending: Ending, start_s: float) -> None:
        raised = ending.raised
        if raised is None and not ending.is_skipped:
            return
        if raised is None:
            reason, output = "the test is skipped", ""
        elif raised.is_timeout:
            reason, output = "the test hangs", f"{ending.output}\nit was interrupted after --tenfold-timeout"
        else:
            reason, output = "the test fails", f"{ending.output}\n{raised.message}"
        record = ProcessRun(PROCESS, self._case.node_id, start_s, time.time(), "exited", 1, output)
        run.commands = [record]
        if has_failed_openly(ending, run.trace, self._process.origin_of):
            run.gave_up = Failure(record, reason)
        else:
            run.violation = Failure(record, reason)
        if run.gave_up or _count_writes(run) < self._clean_write_count:
            run.data = None  # The test stopped early, so its data differs whatever the fault has done.


def _count_writes(run: Run) -> int:
    return sum(calls.count for calls in run.trace.shapes.values() if calls.kept and calls.kept[0].message.is_write)
