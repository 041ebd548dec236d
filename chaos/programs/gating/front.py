"""Stand between a client and its web application during one run, and send the pair of HTTP requests that a plan names.

A *source* is what can reach the application: the front proxy of a served process, or an adapter in pytest's process. It
submits every call of its client here. Ordinary requests run one at a time, so a client cannot race by itself. In place
of the request at `pairing.a`, the front reads the data, sends the pair, and reads the data again.

For `double-submit` at an UPDATE, with the order A, B:

    client   -- POST /redeem ------------------------------------------------> gets the better response
    lane A      SELECT, held before UPDATE ..................... UPDATE, 200
    lane B                                 SELECT, UPDATE, 200

The scheduler holds the store request and releases it. Without a hold, the two run one after the other.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Protocol

from tenfold.chaos.programs.gating.driver import Driver
from tenfold.chaos.programs.gating.http_call import HttpCall
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.plan import OVERLAPS, HttpPoint, Lane, Pairing, Plan, PlannedFault
from tenfold.chaos.programs.gating.recorded_calls import adapt_call
from tenfold.chaos.programs.gating.routes import route_of
from tenfold.chaos.programs.gating.trace import OVERDUE_S, HttpRequest, Pair
from tenfold.client.dump import Record

POLL_S = 0.005
TURN_S_MAX = 3.0
"""After this long, the next request may begin. The running one may be a long poll, or wait for a call to itself."""
ORDER_WAIT_S_MAX = 1.0
"""How long a call waits for those that preceded it in the recording. Parallel callers start closer together."""


class HttpSource(Protocol):
    """Reaches the application and its data."""

    async def send(self, http: HttpRequest) -> int:
        """Run a request to its end, and return its status: 500 after an exception, 502 after a broken connection."""

    async def settle(self) -> None:
        """Wait for the background work that requests have queued."""

    async def shift_sequences(self) -> None:
        """Make the sequences of Postgres skip numbers."""

    async def read_data(self) -> Sequence[Record]: ...


class Front:
    """With `continues`, the client goes on after the pair, so that a check can judge the whole run."""

    def __init__(
        self, driver: Driver, source: HttpSource, plan: Plan, pacing: Pacing, *, continues: bool = False
    ) -> None:
        self.has_stopped_client = False
        self._driver = driver
        self._source = source
        self._fault = next((fault for fault in plan if fault.pairing), None)
        self._continues = continues
        self._shifts_sequences = pacing.shifts_sequences
        self._recorded = {http.point: http.call for http in pacing.recorded}
        self._recorded_writes = pacing.recorded_writes
        self._expected = list(self._recorded.values())  # those that the client has not sent yet, in their order
        self._submitted: dict[HttpPoint, HttpCall] = {}
        self._counts = Counter[str]()  # by route
        self._numbers = itertools.count(1)
        self._turn = asyncio.Lock()

    async def submit(self, call: HttpCall) -> HttpRequest | None:
        """Run a call of the client. Return the request whose response it gets, or None if it must stop."""
        await self._wait_for_predecessors(call)
        async with self._turn:
            if self.has_stopped_client:
                return None
            point = self._name(call)
            fault = self._fault
            if fault is not None and fault.pairing is not None and fault.pairing.a == point:
                return await self._send_pair(fault, fault.pairing, call)
            http = HttpRequest(call, point, next(self._numbers), call.servers[0])
            sending = asyncio.create_task(self._send(http))
            try:
                await asyncio.wait_for(asyncio.shield(sending), TURN_S_MAX)
            except TimeoutError:
                pass
            except asyncio.CancelledError:
                sending.cancel()
                raise
        await sending
        return http

    async def _wait_for_predecessors(self, call: HttpCall) -> None:
        """Keep the recorded order among parallel callers, so that a point names the same call in every run."""

        def is_in_turn() -> bool:
            matches = [call.has_same_arguments(expected) for expected in self._expected]
            return not any(matches) or matches[0]

        with suppress(TimeoutError):
            await asyncio.wait_for(_until(is_in_turn), ORDER_WAIT_S_MAX)
        if not is_in_turn():  # This run takes another course.
            self._expected.clear()

    def _name(self, call: HttpCall) -> HttpPoint:
        """Count a call whose turn has come, and return its point."""
        route = f"{call.method} {call.route}" if call.route else route_of(call.method, call.target.partition("?")[0])
        self._counts[route] += 1
        point = HttpPoint(route, self._counts[route])
        del self._expected[:1]
        if self._fault is not None:
            self._submitted[point] = call
        return point

    async def _send(self, http: HttpRequest) -> None:
        self._driver.note_http_began(http)
        overdue = asyncio.get_running_loop().call_later(OVERDUE_S, self._note_overdue, http)
        try:
            status = await self._source.send(http)
        finally:
            overdue.cancel()
        self._driver.note_http_ended(http, status)

    def _note_overdue(self, http: HttpRequest) -> None:
        if http.lane is not None and (pair := self._driver.trace.pair) is not None:
            pair.is_overdue = True

    # -- the pair ------------------------------------------------------------------------------------------------------

    async def _send_pair(self, fault: PlannedFault, pairing: Pairing, live: HttpCall) -> HttpRequest | None:
        source, trace = self._source, self._driver.trace
        if not pairing.is_copy and pairing.b not in self._recorded:  # The client has changed since the plan was made.
            self.has_stopped_client = True
            return None
        if trace.http:
            await source.settle()
        if self._shifts_sequences:  # Only now, since the client may assume the ids of its earlier requests.
            await source.shift_sequences()
        pair = trace.pair = Pair(await source.read_data())
        pair.requests = {lane: self._create_request(lane, pairing, live) for lane in pairing.order}
        if fault.action.kind in OVERLAPS:
            await self._overlap(fault, *pair.requests.values())
            await source.settle()
        else:
            for http in pair.requests.values():
                await self._send(http)
                await source.settle()
        pair.after = await source.read_data()
        answers = [http for http in pair.requests.values() if http.is_live and http.status is not None]
        self.has_stopped_client = not (self._continues and answers)
        # Of two copies the client gets the winner's response, as if it had sent only that one.
        return None if self.has_stopped_client else min(answers, key=lambda http: http.status or 0)

    def _create_request(self, lane: Lane, pairing: Pairing, live: HttpCall) -> HttpRequest:
        number = next(self._numbers)
        if lane is Lane.A:
            return HttpRequest(live, pairing.a, number, live.servers[0], lane)
        call = live
        if not pairing.is_copy:
            shared_points = [point for point in self._submitted if point in self._recorded]
            counterparts = [(self._recorded[point], self._submitted[point]) for point in shared_points]
            call = adapt_call(self._recorded[pairing.b], counterparts, self._writes_of_both_runs())
        # Another replica takes B, since a server with one worker is occupied by a held request.
        return HttpRequest(call, pairing.b, number, call.servers[-1], lane, is_live=pairing.is_copy)

    def _writes_of_both_runs(self) -> Iterator[tuple[str, str]]:
        """Yield the recorded and the live summary of each write that this run has made so far."""
        for recorded in self._recorded_writes:
            if (live := self._driver.trace.request_at(recorded.point)) is not None:
                yield recorded.message.summary, live.message.summary

    async def _overlap(self, fault: PlannedFault, first: HttpRequest, second: HttpRequest) -> None:
        """Send `second` once the scheduler holds `first`. It is not sent if `first` ends without reaching the point."""
        sending = asyncio.create_task(self._send(first))
        try:
            await _until(lambda: sending.done() or fault in self._driver.trace.hits)
            if not sending.done():
                await self._send(second)
            await sending
        finally:
            sending.cancel()


async def _until(is_done: Callable[[], bool]) -> None:
    while not is_done():
        await asyncio.sleep(POLL_S)
