"""Writes to every shard at a fixed rate, and finds out how long the writers had to wait.

A put's *wait* lasts from when it was due until it is acknowledged, and includes all its retries. A shard's *gap* is its
outage, as `chaos/base/outage_meter.py` defines it. A client can wait for longer than the gap, because a request that
was sent to a hung node is repeated only after a timeout.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from statistics import median

from tenfold.chaos.base.outage_meter import TimedRequest, find_silences

WAITING_MAX = 60
"""A writer skips its turns while this many of its puts wait, so that a long outage does not overload this process."""
SLOW_MARGIN_S = 0.1
"""A shard is at full speed in each second in which its median wait is at most this much above the usual one."""
POLL_S = 0.02


@dataclass(slots=True)
class Put:
    """One put. Times are on the event loop's clock."""

    shard: int
    due_at: float
    acknowledged_at: float = math.inf


class Writers:
    """Starts a put for each of `shards` every `interval_s`, inside its `async with` block. A shard may be listed twice.

    `put` is called with the shard. It retries until the put is acknowledged, so an exception ends the measurement.
    """

    def __init__(self, shards: Sequence[int], put: Callable[[int], Awaitable[None]], interval_s: float) -> None:
        self.puts: list[Put] = []
        self._shards = shards
        self._put = put
        self._interval_s = interval_s
        self._now = asyncio.get_running_loop().time
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None

    async def __aenter__(self) -> Writers:
        for position, shard in enumerate(self._shards):
            self._start(self._write(shard, self._now() + self._interval_s * position / len(self._shards)))
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._failure is not None:
            raise self._failure

    def _start(self, work: Awaitable[None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            self._failure = self._failure or task.exception()

    async def _write(self, shard: int, due_at: float) -> None:
        waiting: list[asyncio.Task[None]] = []
        while True:
            await asyncio.sleep(due_at - self._now())
            waiting = [task for task in waiting if not task.done()]
            if len(waiting) < WAITING_MAX:
                put = Put(shard, due_at)
                self.puts.append(put)
                waiting.append(self._start(self._complete(put)))
            due_at += self._interval_s

    async def _complete(self, put: Put) -> None:
        await self._put(put.shard)
        put.acknowledged_at = self._now()

    async def wait_until_acknowledged(self, timeout_s: float) -> bool:
        """Wait for the puts that have been started so far. Return False if one still waits after `timeout_s`."""
        deadline = self._now() + timeout_s
        waiting = list(self.puts)
        while waiting := [put for put in waiting if put.acknowledged_at == math.inf]:
            if self._now() >= deadline or self._failure is not None:
                return False
            await asyncio.sleep(POLL_S)
        return True


def longest_wait_s(puts: Iterable[Put], since: float) -> float:
    """Return the longest wait of any acknowledged put. Time before `since` does not count."""
    waits = (put.acknowledged_at - max(put.due_at, since) for put in puts if put.acknowledged_at < math.inf)
    return max([0.0, *waits])


def longest_gap_s(puts: Iterable[Put], start: float, end: float) -> float:
    """Return the longest time between `start` and `end` in which one shard had puts and acknowledged none."""
    requests = (
        TimedRequest(put.shard, _to_ns(put.due_at), _to_ns(min(put.acknowledged_at, end)), put.acknowledged_at <= end)
        for put in puts
        if put.due_at < end
    )
    lengths_ns = (silence.end_ns - max(silence.start_ns, _to_ns(start)) for silence in find_silences(requests))
    return max([0, *lengths_ns]) / 1e9


def _to_ns(time_s: float) -> int:
    return round(time_s * 1e9)


def time_to_full_speed_s(puts: Sequence[Put], start: float, end: float) -> int | None:
    """Return after how many seconds every shard stayed at full speed until `end`, or None if that never happened.

    The puts that were acknowledged before `start` show the usual speed.
    """
    usual_s = median(put.acknowledged_at - put.due_at for put in puts if put.acknowledged_at < start)
    last_second = max(0, math.floor(end - start) - 1)  # It includes the incomplete second that follows it.
    waits: defaultdict[tuple[int, int], list[float]] = defaultdict(list)
    for put in puts:
        if start <= put.due_at < end:
            waits[min(int(put.due_at - start), last_second), put.shard].append(put.acknowledged_at - put.due_at)

    def is_slow(second: int, shard: int) -> bool:
        """A shard without puts counts as slow, because its writer has skipped its turns."""
        return median(waits[second, shard] or [math.inf]) > usual_s + SLOW_MARGIN_S

    shards = {put.shard for put in puts}
    slow_seconds = [second for second in range(last_second + 1) if any(is_slow(second, shard) for shard in shards)]
    if last_second in slow_seconds:
        return None
    return max(slow_seconds, default=-1) + 1


def longest_waits_by_time(puts: Iterable[Put], start: float, step_s: float) -> list[tuple[float, float]]:
    """Return the seconds since `start` and the longest wait of the puts that were due then, for each step of time."""
    longest: defaultdict[int, float] = defaultdict(float)
    for put in puts:
        if put.acknowledged_at < math.inf:
            step = math.floor((put.due_at - start) / step_s)
            longest[step] = max(longest[step], put.acknowledged_at - put.due_at)
    return [(step * step_s, round(wait_s, 4)) for step, wait_s in sorted(longest.items())]
