"""The steps that the probes of several services share: timers, writes through a failover, and patient waiting."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress

from tenfold.chaos.nemesis.failover import Moment
from tenfold.chaos.selftest.scenarios.scenario import NoOccasion, OnFailover, Violated
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.workloads.generic.clients import run_together
from tenfold.client.core.tasks import await_shielded, cancel_and_wait
from tenfold.cluster.errors import TenfoldError

POLL_S = 0.1
POLLS_MAX = 200
"""After this many answered requests, something that is due counts as never happening.

An answer shows that the shard has a leader and gets CPU time, so a slow host or an outage extends the wait."""
CLOCK_RATIO = 0.9
"""The rate of the slowest clock relative to the fastest. A shard's time also stops while it has no leader, which can
only make a timer run longer."""
TIMING_SLACK_S = 0.005
"""The tolerance of every comparison of times, which the nodes round to milliseconds."""
SHORT_TIMER_S = 1.0
ENDLESS_S = 3000.0
"""Longer than any trial, and shorter than the largest jump of a wall clock."""
WRITE_PAUSE_S = 0.02
SECOND_WRITE_SYNCS = 0.5
"""The share of a slow sync that passes between a timed write's acknowledgement and the next write.

A follower that acknowledges too soon may be busy with another sync, which can make the first write look correct. It
begins the next sync as it replies, so the second write has to wait only for the rest of that."""

Write = Callable[[str], Awaitable[object]]

ADD_FAILOVERS = "add --faults kill, with at least three replicas"
USE_SMALL_LIMITS = "use --faults kill on a temporary cluster, without --shipped-limits or --no-sync"
ADD_PAUSES = "add --faults pause, with at least three replicas"

DURING_SLOW_SYNCS = OnFailover(moment=Moment.SLOW_SYNCS)
WAITED_FOR_SYNCS = "writes waited for a majority's slow syncs"
BEFORE_POWER_CUT = OnFailover(moment=Moment.PENDING_SYNCS)
KEPT_WITHOUT_LEADER = "followers alone kept the last writes before a power cut"


async def eventually(has_happened: Callable[[], Awaitable[bool]], problem: str) -> None:
    """Poll until something has happened. Raises Violated with `problem` after `POLLS_MAX` answers."""
    for _ in range(POLLS_MAX):
        if await has_happened():
            return
        await asyncio.sleep(POLL_S)
    raise Violated(f"{problem}, after {POLLS_MAX} answers over at least {POLLS_MAX * POLL_S:g} s")


async def observe_timer(
    trial: Trial, subject: str, seconds: float, started_at: float, has_ended: Callable[[], Awaitable[bool]]
) -> None:
    """Wait for the end of a timer that was requested at `started_at`. Raises Violated if it is early or never comes."""
    # A clock that is not skewed on purpose differs from this process's only by the adjustments of NTP.
    clock_ratio = CLOCK_RATIO if trial.stage.has_clock_faults else 0.99
    await eventually(has_ended, f"{subject} had not ended")
    elapsed_s = trial.now_s() - started_at
    if elapsed_s < clock_ratio * seconds - TIMING_SLACK_S:
        raise Violated(f"{subject} ended within {elapsed_s:.2f} s")


async def write_through_failover(trial: Trial, writers: Sequence[Write], pause_s: float = WRITE_PAUSE_S) -> list[str]:
    """Write new names until the failover is over, and return the acknowledged ones. A writer stops at its first error.

    The writes go on while the leader is cut off, which is when it must not acknowledge any. A paused leader has no time
    for that, so it gets one more write when it resumes.
    """
    acknowledged: list[str] = []

    async def write_one(write: Write) -> None:
        name = trial.new_name()
        await write(name)
        acknowledged.append(name)

    async def keep_writing(write: Write) -> None:
        with suppress(TenfoldError, OSError):
            while not trial.has_failed_over:
                await write_one(write)
                await asyncio.sleep(pause_s)

    await write_one(writers[0])
    await run_together([*map(keep_writing, writers), trial.fail_over()])
    if trial.asks_deposed:
        with suppress(NoOccasion):  # The earlier writes must be checked in any case.
            await trial.ask_deposed_leader(lambda: write_one(writers[0]))
    return acknowledged


async def check_waits_for_syncs(trial: Trial, writers: Mapping[str, Write]) -> None:
    """Check that no write is acknowledged before a majority can have synced it. `writers` are by what they write.

    Every majority has a node whose syncs are delayed, and the sync that covers a write begins after the write was sent.
    The delay is therefore a lower bound, which a slow host cannot break.
    """

    async def write_timed(noun: str, write: Write) -> None:
        """Start a write, and return once it is acknowledged or has waited for long enough."""
        name = trial.new_name()
        sent_at = trial.now_s()
        writes[noun] = pending = asyncio.ensure_future(write(name))
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await await_shielded(pending)
        waited_s = trial.now_s() - sent_at
        if not trial.sync_delay_s:
            raise NoOccasion("the syncs did not stay slow for long enough")
        if pending.done() and waited_s < CLOCK_RATIO * delay_s - TIMING_SLACK_S:
            pending.result()
            raise Violated(
                f"acknowledged before a majority had synced it: the {noun} {name} took {waited_s * 1000:.0f} ms, "
                f"while each sync took {delay_s * 1000:.0f} ms on every node but {trial.victim}"
            )

    async def write_twice(noun: str, write: Write) -> None:
        await write_timed(noun, write)
        await writes[noun]
        await asyncio.sleep(SECOND_WRITE_SYNCS * delay_s)
        await write_timed(noun, write)

    writes: dict[str, asyncio.Task[object]] = {}
    for write in writers.values():  # This opens the connections.
        await write(trial.new_name())
    await trial.wait_for_fault()
    if not (delay_s := trial.sync_delay_s):
        raise NoOccasion("a node did not confirm that its syncs are slow")
    try:
        await run_together(write_twice(noun, write) for noun, write in writers.items())
        trial.leave()
        await asyncio.gather(*writes.values())
    finally:
        await cancel_and_wait([*writes.values()])


def require_all(acknowledged: Sequence[str], stored: Collection[str]) -> None:
    """Raise Violated if an acknowledged write is not among the `stored` ones."""
    if lost := [name for name in acknowledged if name not in stored]:
        problem = f"{len(lost)} of {len(acknowledged)} writes that were acknowledged around a failover"
        raise Violated(f"lost: {problem}, first {lost[0]}", lost=len(lost))


async def check_deposed_read(trial: Trial, write: Write, read: Callable[[], Awaitable[bytes | None]]) -> None:
    """Overwrite a value at the new leader, and then read it from the old one, which must refuse."""

    async def keep_reading() -> None:
        while not trial.has_failed_over:  # A leader keeps its lease only while reads use it.
            await read()
            await asyncio.sleep(POLL_S)

    await write("old")
    await run_together([keep_reading(), trial.fail_over()])
    await write("new")
    value = await trial.ask_deposed_leader(read)
    if value != b"new":
        raise Violated(f"a read that was sent to a deposed leader returned {value!r} after b'new' was acknowledged")
    await trial.require_unaware_leader()
