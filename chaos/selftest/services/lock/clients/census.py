"""Takes a census of each shard's lock table a few times a second, so that leases can be checked in shard time.

A census is a write without effect, followed by a listing of the workload's locks. The write proves that the shard was
committing entries, and brings its time up to date. The censuses of a shard follow one another, so a slow host or a
failover produces fewer of them. A limit that counts censuses therefore holds on any host.

The final censuses are taken after healing, when no client renews any more. They make no write, because an idle shard
must expire its leases by itself.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress

import msgspec

from tenfold.chaos.selftest.history import WATCH, History, HistoryError, LockFacts, Recorder, line_of_event
from tenfold.chaos.selftest.services.lock.clients.recording import history_lease_id
from tenfold.client.core.context import ClientContext
from tenfold.client.lock.calls import LockCalls
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.limits import DEFAULT
from tenfold.proto.gen.lock_pb2 import LockAnswer, LockCommand, LockEndLease, LockList, LockQuery

CENSUS = "census"
INTERVAL_S = 0.25
COMPARED_INTERVAL_S = 1.0
"""The interval under the light load of a comparison."""
FINAL_CENSUSES_MAX = 64
FINAL_MARGIN_S = 5.0
"""The final censuses span at least this much more than the workload's longest TTL and lock-delay together."""
FINAL_FAILURES_MAX = 3
UNUSED_LEASE = 1


class Claim(msgspec.Struct, frozen=True, array_like=True):
    """A holder or, if it has no token, a waiter. `remaining_ms` is what is left of its lease or of its wait."""

    name: str
    lease: int
    attempt: int
    token: int
    remaining_ms: int
    since_ms: int = 0
    queue_index: int = 0

    @property
    def identity(self) -> tuple[str, int, int, int, int]:
        """What stays the same from one census to the next."""
        return self.name, self.lease, self.attempt, self.token, self.queue_index

    def __str__(self) -> str:
        role = f"token {self.token}" if self.token else "the waiter"
        return f"{role} (lease {self.lease:x}, attempt {self.attempt})"


class Census(msgspec.Struct, frozen=True, omit_defaults=True):
    """A shard's locks at the log index `index` and the shard time `time_ms`."""

    shard: int
    leader: str
    index: int
    time_ms: int
    started_ns: int
    written_ns: int
    done_ns: int
    claims: list[Claim] = []
    """For each lock, its holders and then its waiters in the order of service."""
    delays_ms: dict[str, int] = {}
    """What is left of the lock-delay, for each listed lock that has a delay or has no holder."""
    is_final: bool = False
    is_complete: bool = True
    is_throttled: bool = False
    """Whether a pulse may expire only a few leases, as in some simulated runs."""

    @property
    def is_empty(self) -> bool:
        return not self.claims and not self.delays_ms


def read_censuses(history: History) -> dict[int, list[Census]]:
    """Return the censuses of each shard in order. Histories of 0.6.0 and earlier have none. Raises HistoryError."""
    censuses = defaultdict(list)
    for event in history.watch:
        if event.f == CENSUS and event.lock is not None:
            try:
                census = msgspec.convert(event.lock.census, Census)
            except msgspec.ValidationError as error:
                raise HistoryError(line_of_event(event.index), f"census: {error}") from None
            if census.time_ms:  # A leader of 0.6.0 or earlier does not report its time.
                censuses[census.shard].append(census)
    return dict(censuses)


class CensusTaker:
    """Records the censuses of the locks whose names start with `prefix`."""

    def __init__(self, context: ClientContext, recorder: Recorder, prefix: str) -> None:
        self._context = context
        self._calls = LockCalls(context)
        self._recorder = recorder
        self._query = LockQuery(list=LockList(prefix=prefix))

    async def run(self, shard: int, interval_s: float) -> None:
        """Take censuses until cancelled. All shards keep the same beat, so that their requests share calls."""
        while True:
            await asyncio.sleep(interval_s / 4)
            await asyncio.sleep(-self._context.clock.monotonic() % interval_s)
            with suppress(TenfoldError):
                await self._take(shard, is_final=False)

    async def wait_until_free(self, shard: int, longest_claim_s: float) -> None:
        """Take final censuses until one is empty, or until they show that a lock does not become free."""
        interval_s = max(INTERVAL_S, (longest_claim_s + FINAL_MARGIN_S) / FINAL_CENSUSES_MAX)
        answers = failures = 0
        while answers < FINAL_CENSUSES_MAX and failures < FINAL_FAILURES_MAX:
            try:
                if (await self._take(shard, is_final=True)).is_empty:
                    return
                answers += 1
            except TenfoldError:
                failures += 1
            await asyncio.sleep(interval_s)

    async def _take(self, shard: int, *, is_final: bool) -> Census:
        started_ns = self._recorder.now_ns()
        if not is_final:
            await self._calls.command(shard, LockCommand(end_lease=LockEndLease(lease=UNUSED_LEASE)))
        written_ns = self._recorder.now_ns()
        answer, index = await self._calls.query(shard, self._query)
        locks = answer.locks
        claims = list(_claims_in(answer))
        claim_count = sum(lock.holders_count + lock.waiters_count for lock in locks)
        closed = (lock for lock in locks if lock.delay_remaining_ms or not lock.holders_count)
        census = Census(
            shard=shard,
            leader=self._context.router.leader(shard),
            index=index,
            time_ms=answer.time_ms,
            started_ns=started_ns,
            written_ns=written_ns,
            done_ns=self._recorder.now_ns(),
            claims=claims,
            delays_ms={lock.name: lock.delay_remaining_ms for lock in closed},
            is_final=is_final,
            is_complete=not answer.more and len(claims) == claim_count,
            is_throttled=self._context.limits.pulse_keys_max < DEFAULT.pulse_keys_max,
        )
        self._recorder.record(WATCH, "ok", CENSUS, shard=shard, lock=LockFacts(census=census))
        return census


def _claims_in(answer: LockAnswer) -> Iterator[Claim]:
    for lock in answer.locks:
        for holder in lock.holders:
            lease = history_lease_id(holder.owner)
            yield Claim(lock.name, lease, int(holder.metadata), holder.token, holder.remaining_ms, holder.since_ms)
        for waiter in lock.waiters:
            lease = history_lease_id(waiter.owner)
            remaining_ms = max(0, waiter.until_ms - answer.time_ms)
            yield Claim(lock.name, lease, int(waiter.metadata), 0, remaining_ms, waiter.since_ms, waiter.index)
