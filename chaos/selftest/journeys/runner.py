"""Runs the journeys beside the workloads, disconnects their clients, and records their results."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from tenfold.chaos.selftest.checkers.injected_faults import injected_faults
from tenfold.chaos.selftest.history import Event, Recorder
from tenfold.chaos.selftest.journeys.calls import WrongResult
from tenfold.chaos.selftest.journeys.catalog import LONG_CALLS
from tenfold.chaos.selftest.journeys.findings import Tally
from tenfold.chaos.selftest.journeys.journey import SHORT_DEADLINE_S, STEP_S, Course, Journey, Program, run_beside
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, run_together, start_task
from tenfold.client.client import Client
from tenfold.cluster.errors import TenfoldError

DISCONNECTIONS_S = (3.5, 0.0, 2.5, 0.6)
"""Their lengths in turn. Two outlast a short deadline, and the first also a short lease or session."""
CONNECTED_S = (2.0, 8.0)
FIRST_DISCONNECTION_AFTER_S = 5.0
"""The first fault of nodes comes alone, so that a violation which it causes has no second explanation."""
MESSAGES_BEFORE_CUT = (0, 1, 1, 1, 2, 3, 5, 8)
"""After one message, a request has arrived and its reply is lost."""
CUT_WITHIN_S = 0.2
PATIENCE_ANSWERS = 90
"""After healing, a journey is stuck once its client has had so many answers. They take more than two long polls."""
END_TIMEOUT_S = 240.0


class _AlreadyViolated(Exception):
    """Another journey has decided the service's result. The same bug could make this one wait for a minute."""


class JourneyRunner(BaseWorkload):
    """Runs `programs`, which are given by service. `new_client` returns a client that has not started."""

    def __init__(
        self,
        recorder: Recorder,
        programs: Mapping[str, Sequence[Program]],
        new_client: Callable[[], Client],
        shards: int,
        seed: int,
        *,
        has_clock_faults: bool,
    ) -> None:
        super().__init__(recorder)
        self._programs = programs
        self._new_client = new_client
        self._seed = seed
        self._course = Course(new_client(), recorder.now_ns, shards, has_clock_faults, is_quiet=lambda: self.quiet)
        self._journeys: dict[Journey, asyncio.Task[None]] = {}
        self._healed = asyncio.Event()
        self._violated_services: set[str] = set()
        recorder.fault_listeners.append(self._notice_fault)

    def _notice_fault(self, event: Event) -> None:
        if (event.type, event.f) == ("ok", "healed"):  # The journeys then end while the workloads read their data back.
            self._healed.set()
        elif injected_faults([event]):
            self._course.has_had_fault = True
            for journey in self._journeys:
                journey.announce_disruption()

    async def open(self) -> None:
        await self._course.steady.start()
        for service, programs in self._programs.items():
            for number, program in enumerate(programs, 1):
                journey = Journey(self._course, self._new_client(), f"journey-{service}{number}", self._seed)
                self._journeys[journey] = start_task(self._run_journey(service, program, journey), journey.prefix)
        for journey in self._journeys:
            await journey.prepared.wait()

    async def run(self) -> None:
        self._course.begun.set()
        await self.stopping.wait()

    async def _run_journey(self, service: str, program: Program, journey: Journey) -> None:
        record = partial(self.recorder.record_probe, f=LONG_CALLS[service].full_name(""), key=program.__name__)
        record("invoke")
        try:
            await journey.client.start()
            await run_beside(program(journey), self._supervise(service, journey))
        except _AlreadyViolated:
            pass
        except WrongResult as wrong:
            self._violated_services.add(service)
            cuts_ns = journey.link.cuts_since(wrong.since_ns)
            record("fail", note=str(wrong), occurred_ns=wrong.since_ns, result=cuts_ns)
        except TenfoldError as error:
            record("info", note=f"the journey {program.__name__} could not prepare its data: {error.message}")
        except TimeoutError:
            record("info", note=f"the journey {program.__name__} did not end on the healed cluster")
        else:
            record("ok", result=Tally(dict(journey.checked), journey.failed_calls))
        finally:
            journey.prepared.set()
            await journey.client.close()

    async def _supervise(self, service: str, journey: Journey) -> None:
        """Disrupt a journey until the cluster has healed. Then raise WrongResult or TimeoutError unless it ends."""
        try:
            await self._keep_disconnecting(journey)
        finally:
            journey.link.restore()
        await self._healed.wait()
        if service in self._violated_services:
            raise _AlreadyViolated
        journey.announce_end()
        async with asyncio.timeout(END_TIMEOUT_S):
            await self._find_stuck_call(journey)

    async def _keep_disconnecting(self, journey: Journey) -> None:
        """Disconnect a journey's client from time to time, and at least once in a run with a fault."""
        while not self._course.has_had_fault:
            if self.stopping.is_set():
                return
            await self._stay_connected(journey, STEP_S)
        await self._stay_connected(journey, FIRST_DISCONNECTION_AFTER_S)
        for length_s in itertools.cycle(DISCONNECTIONS_S):
            # The first one begins at once, so that even a short run has calls that get no answer at all.
            journey.link.cut_after(journey.rng.choice(MESSAGES_BEFORE_CUT) if journey.link.cuts_ns else 0)
            journey.announce_disruption()
            await asyncio.sleep(CUT_WITHIN_S)
            journey.link.cut()
            await asyncio.sleep(length_s)
            await self._stay_connected(journey, journey.rng.uniform(*CONNECTED_S))
            if self.stopping.is_set():
                return

    async def _stay_connected(self, journey: Journey, seconds: float) -> None:
        """Keep the link up for so long, not counting the time in which the workloads are idle."""
        while seconds > 0:
            if not self.quiet:
                journey.link.restore()
                seconds -= STEP_S
            if await self.wait_for_stop(STEP_S):
                return

    async def _find_stuck_call(self, journey: Journey) -> None:
        """Raise the violation of a wait that outlasts many rounds in which every shard commits a write in time."""
        keys = [journey.name_in(shard + 1, "patience") for shard in range(self._course.shards)]
        answers_by_wait: dict[Callable[[], WrongResult], int] = {}
        while True:
            await asyncio.sleep(STEP_S)
            with suppress(TenfoldError):
                for key in keys:
                    await journey.client.kv.put(key, "", deadline_s=SHORT_DEADLINE_S)
                answers_by_wait = {wait: answers_by_wait.get(wait, 0) + 1 for wait in journey.awaited}
            for violation, answers in answers_by_wait.items():
                if answers >= PATIENCE_ANSWERS:
                    raise violation()

    async def become_idle(self) -> bool:
        """Disconnect the clients, because their heartbeats and long polls would keep the services awake."""
        self.quiet = True
        for journey in self._journeys:
            journey.link.cut()
        return False

    async def read_back(self) -> None:
        self._healed.set()
        await run_together(self._journeys.values())

    async def close(self) -> None:
        for task in self._journeys.values():
            task.cancel()
        await asyncio.gather(*self._journeys.values(), return_exceptions=True)
        await self._course.steady.close()
