"""Two workers that take turns with one lock, and a poller that asks the cluster who holds it.

A worker is a task. A killed one abandons its lease, which to the cluster is the same as the death of its process, and a
worker with the next number takes its place. `lock_check` describes the recorded operations.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.selftest.history import LockFacts, Operation
from tenfold.chaos.watch.figures import LOCK, LockFigures, Tone
from tenfold.chaos.watch.journal import Journal
from tenfold.chaos.watch.lane import wait_for
from tenfold.chaos.watch.lock_check import POLL, POLLS_OF_DEAD_HOLDER_MAX, find_conflict
from tenfold.chaos.watch.refusals import Refusals
from tenfold.chaos.watch.totals import HOLD, KILLED
from tenfold.client.client import Client
from tenfold.client.core.tasks import cancel_and_wait
from tenfold.client.lock.arguments import LockOptions
from tenfold.client.lock.held import Held
from tenfold.client.lock.inspection import Holder
from tenfold.cluster.errors import TenfoldError

SHOWN_NAME = "demo"
WORKERS = 2
TTL_S = 3.0
TURN_S = 4.0
"""Longer than the lease, so that every turn needs a renewal."""
LEASE_SAMPLED_EVERY_S = 0.1
POLL_S = 0.25
RETRY_S = 0.5
JUDGED_AFTER_NS = 3_000_000_000
"""A handover is judged once the observer must have noticed a clock fault that would excuse it."""


class _Turn(NamedTuple):
    """A worker's time with the lock."""

    hold: Operation
    held: Held
    killed: asyncio.Event


class Holders:
    """Uses the lock `name`, which is in `shard`."""

    def __init__(
        self,
        client: Client,
        journal: Journal,
        name: str,
        shard: int,
        announce: Callable[[str, Tone], None],
        refusals: Refusals,
    ) -> None:
        self.has_had_holder = asyncio.Event()
        self._refusals = refusals
        self._lock = client.lock
        self._journal = journal
        self._counts = journal.meter.services[LOCK]
        self._name = name
        self._shard = shard
        self._announce = announce
        self._numbers = itertools.count(1)
        self._turn: _Turn | None = None
        self._unjudged = deque[Operation]()  # the last judged hold, and those after it
        self._dead: Operation | None = None  # the hold of a killed worker, until the next grant
        self._polls_of_dead: list[Operation] = []
        self._last_expiry = ""
        self._holder: Holder | None = None
        self._polled_ns = 0

    def kill_holder(self, asked_s_ago: float = 0.0) -> str:
        """Kill the worker that has held the lock since the kill was asked for, and return its name.

        If there is none, this returns "" and has no effect, also not on a later holder.
        """
        if self._turn is None:
            return ""
        hold, held, killed = self._turn
        is_later = hold.invoked_ns > self._journal.now_ns() - round(asked_s_ago * 1e9)
        if is_later or killed.is_set() or not held.remaining_s:
            return ""
        killed.set()
        return str(hold.value)

    async def run(self, stopping: asyncio.Event) -> None:
        workers = [asyncio.create_task(self._work(), name="lock worker") for _ in range(WORKERS)]
        try:
            while not await wait_for(stopping, POLL_S) and LOCK not in self._refusals:
                await self._poll()
                self._judge_handovers(self._journal.now_ns() - JUDGED_AFTER_NS)
                for worker in workers:
                    if worker.done():
                        worker.result()  # A worker ends only by a defect.
        finally:
            await cancel_and_wait(workers)
            self._judge_handovers(self._journal.now_ns())

    # -- the workers ---------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        worker = f"worker-{next(self._numbers)}"
        while True:
            try:
                held = await self._lock.acquire(self._name, ttl=TTL_S, wait="forever", how=LockOptions(owner=worker))
            except TenfoldError as error:  # The polls show the same outage.
                self._refusals.note(LOCK, error)
                await asyncio.sleep(RETRY_S)
                continue
            if not held.remaining_s:  # This process stalled, and another worker may have had its turn meanwhile.
                held.release_in_background()
            elif await self._take_turn(worker, held):
                worker = f"worker-{next(self._numbers)}"

    async def _take_turn(self, worker: str, held: Held) -> bool:
        """Hold the lock for a turn, and return whether the worker was killed."""
        hold = self._journal.begin(LOCK, HOLD, self._name, self._shard, worker)
        hold.lock_reply = LockFacts(token=held.token)
        self._counts.acknowledged += 1
        self._note_grant(hold)
        turn = self._turn = _Turn(hold, held, asyncio.Event())
        self.has_had_holder.set()
        try:
            await self._rely_on(turn)
        except asyncio.CancelledError:
            hold.lock_reply.until_ns = min(hold.lock_reply.until_ns, self._journal.now_ns())
            held.release_in_background()
            raise
        finally:
            if self._turn is turn:  # After a lost lease, the other worker may already have the lock.
                self._turn = None
            self._journal.end(hold, "ok")
            self._journal.file(hold)
        if turn.killed.is_set():
            hold.error = KILLED
            held.abandon()
            self._dead = hold
            self._announce(f"{worker} was killed while it held the lock with token {held.token}.", Tone.WARNING)
        elif held.remaining_s:
            hold.lock_reply.until_ns = min(hold.lock_reply.until_ns, hold.done_ns)
            release = self._journal.begin(LOCK, "release", self._name, self._shard)
            await self._journal.send(release, held.release())
            self._journal.file(release)
        else:
            held.release_in_background()
            if hold.lock_reply.until_ns <= hold.done_ns + round(LEASE_SAMPLED_EVERY_S * 1e9):
                self._announce(f"{worker} could not renew its lease in time, and gave up the lock.", Tone.WARNING)
        return hold.error == KILLED

    async def _rely_on(self, turn: _Turn) -> None:
        """Follow the lease until the turn is over, the lock is lost or the worker is killed."""
        hold, held, killed = turn
        turn_ends_ns = hold.invoked_ns + round(TURN_S * 1e9)
        while True:
            now_ns = self._journal.now_ns()  # It is read first, so that a stall in between cannot extend the lease.
            if not (remaining_s := held.remaining_s):
                return
            hold.lock_reply.until_ns = now_ns + int(remaining_s * 1e9)
            if killed.is_set() or now_ns >= turn_ends_ns:
                return
            await wait_for(killed, LEASE_SAMPLED_EVERY_S)

    def _note_grant(self, hold: Operation) -> None:
        self._unjudged.append(hold)
        if self._dead is not None:
            delay = format_duration((hold.invoked_ns - self._dead.done_ns) / 1e9)
            left = format_duration(max(0, self._dead.lock_reply.until_ns - self._dead.done_ns) / 1e9)
            self._last_expiry = (
                f"The lock came free {delay} after {self._dead.value} was killed "
                f"with {left} left of its {TTL_S:g} s lease. "
                f"{hold.value} got it with token {hold.lock_reply.token}."
            )
            self._announce(self._last_expiry, Tone.GOOD)
            self._dead = None
            self._polls_of_dead = []

    def _judge_handovers(self, before_ns: int) -> None:
        while len(self._unjudged) > 1 and self._unjudged[1].invoked_ns <= before_ns:
            earlier, later = self._unjudged.popleft(), self._unjudged[0]
            if find_conflict(earlier, later, self._journal.to_history([])):
                self._counts.lost += 1
                self._journal.pin(earlier, later)

    # -- the poller ----------------------------------------------------------------------------------------------------

    async def _poll(self) -> None:
        poll = self._journal.begin(LOCK, POLL, self._name, self._shard)

        async def request() -> None:
            self._holder = next(iter((await self._lock.check(self._name)).holders), None)
            self._polled_ns = self._journal.now_ns()
            poll.lock_reply = LockFacts(token=self._holder.token if self._holder else 0)

        self._refusals.note(LOCK, await self._journal.send(poll, request()))
        self._journal.file(poll)
        is_of_dead = self._dead is not None and poll.lock_reply.token == self._dead.lock_reply.token
        if self._dead and is_of_dead and len(self._polls_of_dead) <= POLLS_OF_DEAD_HOLDER_MAX + 1:
            self._polls_of_dead.append(poll)
            if len(self._polls_of_dead) > POLLS_OF_DEAD_HOLDER_MAX + 1:  # The first may have begun before the death.
                self._journal.pin(self._dead, *self._polls_of_dead)

    def figures(self) -> LockFigures:
        is_refused = LOCK in self._refusals
        is_readable = self._polled_ns and not is_refused and self._shard not in self._journal.meter.stalled()
        holder = self._holder if is_readable else None
        if holder is None:
            state = "left out" if is_refused else "free" if is_readable else f"waiting for shard {self._shard}"
            return LockFigures(f'lock "{SHOWN_NAME}": {state}', "", 0, False, 0.0, TTL_S, self._last_expiry)
        left_s = max(0.0, holder.remaining_ms / 1000 - (self._journal.now_ns() - self._polled_ns) / 1e9)
        is_dead = self._dead is not None and holder.token == self._dead.lock_reply.token
        owner = f"{holder.owner} (killed)" if is_dead else holder.owner
        text = f'lock "{SHOWN_NAME}": held by {owner} with token {holder.token}; its lease ends in {left_s:.1f} s'
        return LockFigures(text, holder.owner, holder.token, is_dead, left_s, TTL_S, self._last_expiry)
