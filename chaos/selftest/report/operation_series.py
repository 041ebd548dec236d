"""Computes the charts of what the clients experienced: throughput, latency and waiting requests.

A series is one line of a chart. Each of its points covers a *bucket* of the run, and there are few enough for any run.

Clients that are stuck send no further requests, so the latency of all requests would improve in an outage. This is
coordinated omission. A request therefore counts in the bucket in which it began and in each that it waits through, and
the chart shows the slowest shard. A wait for a lock or a message is intended, and has no latency.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from math import ceil
from typing import NamedTuple

from tenfold.chaos.base.outage_meter import Silence
from tenfold.chaos.base.report.page import DASHED, DOTTED, FIRST_TONE, THIRD_TONE, Series
from tenfold.chaos.base.statistics import percentile
from tenfold.chaos.selftest.checkers.confidence import was_abandoned
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.outages import (
    GIVEN_UP,
    LONG_OUTAGE_MS,
    completed_requests,
    measure_silences,
    waits_on_purpose,
    was_answered,
    was_dropped,
)
from tenfold.chaos.selftest.checkers.result import counts_as_failed
from tenfold.chaos.selftest.history import History, Operation

POINTS_MAX = 400
STEP_NS = 200_000_000
"""A bucket lasts a multiple of this time."""
IDLE_BUCKETS_MIN = 3
"""A shorter time without a request is only a low rate."""


class ClientSeries(NamedTuple):
    throughput: list[Series]
    latency: list[Series]
    waiting: list[Series]


class _Buckets:
    """At most `POINTS_MAX` periods of equal length. The last also takes the rest, which may be too short for a rate."""

    def __init__(self, end_ns: int) -> None:
        self._step_ns = STEP_NS * max(1, ceil(end_ns / POINTS_MAX / STEP_NS))
        count = max(1, end_ns // self._step_ns)
        starts_ns = [position * self._step_ns for position in range(count)]
        self.intervals = list(map(Interval, starts_ns, [*starts_ns[1:], end_ns], strict=False))

    def position(self, time_ns: int) -> int:
        return min(time_ns // self._step_ns, len(self.intervals) - 1)

    def overlaps(self, start_ns: int, end_ns: int) -> Iterator[tuple[int, int]]:
        """Yield the position of each bucket that a period touches, and the time that it spends there."""
        for position in range(self.position(start_ns), self.position(end_ns) + 1):
            bucket = self.intervals[position]
            yield position, max(0, min(end_ns, bucket.end_ns) - max(start_ns, bucket.start_ns))

    def points(self, values: Iterable[float | None]) -> list[tuple[float, float | None]]:
        return [((start + end) / 2 / 1e9, value) for (start, end), value in zip(self.intervals, values, strict=True)]

    def per_time(self, amounts: Iterable[float], unit_ns: float) -> list[tuple[float, float | None]]:
        """Return the points of each bucket's amount per `unit_ns` of its length."""
        lengths_ns = (end - start for start, end in self.intervals)
        pairs = zip(amounts, lengths_ns, strict=True)
        return self.points(round(amount * unit_ns / length_ns, 1) if length_ns else 0.0 for amount, length_ns in pairs)


def client_series(history: History) -> ClientSeries:
    """Return the series of the requests that ended. A killed worker's last request has no known length."""
    buckets = _Buckets(history.end_ns)
    requests = completed_requests(history)
    latency = _latency(requests, measure_silences(history)[""], buckets)
    throughput = _throughput(requests, buckets, provokes_errors(history))
    return ClientSeries(throughput, latency, _waiting(requests, buckets))


def provokes_errors(history: History) -> bool:
    """Return whether the clients are built-in workloads, which compete for locks and abandon writes on purpose."""
    return not (history.program or history.header.is_of_watcher)


def is_unknown(request: Operation) -> bool:
    """Return False for a request that its client has ended on purpose."""
    return request.type == "info" and not (was_abandoned(request) or was_dropped(request))


def has_failed(request: Operation) -> bool:
    """Return False for what a workload provokes, such as the refusal of a lock that is held."""
    return request.type == "fail" and not was_answered(request) and request.error not in GIVEN_UP


def _throughput(requests: Sequence[Operation], buckets: _Buckets, omits_provoked: bool) -> list[Series]:
    """An answer counts when it arrives. An error counts when its request began, not when its deadline passed."""
    answered, failed, unknown = ([0] * len(buckets.intervals) for _ in range(3))
    for request in requests:
        may_be_error = not omits_provoked or is_unknown(request) or has_failed(request)
        if may_be_error and request.type == "info":
            unknown[buckets.position(request.invoked_ns)] += 1
        elif may_be_error and counts_as_failed(request):
            failed[buckets.position(request.invoked_ns)] += 1
        elif was_answered(request):
            answered[buckets.position(request.done_ns)] += 1
    idle = _find_idle(requests, buckets)

    def rates(counts: Sequence[int]) -> list[tuple[float, float | None]]:
        points = enumerate(buckets.per_time(counts, 1e9))
        return [(time_s, None if position in idle else rate) for position, (time_s, rate) in points]

    errors = [
        Series("failed", rates(failed), "bad", DASHED),
        Series("outcome unknown", rates(unknown), THIRD_TONE, DOTTED),
    ]
    return [Series("answered", rates(answered), FIRST_TONE), *filter(_has_values, errors)]


def _find_idle(requests: Sequence[Operation], buckets: _Buckets) -> set[int]:
    """Return the buckets in which the clients rested. They get no line, because a rate of zero looks like an outage."""
    is_busy = [False] * len(buckets.intervals)
    for request in requests:
        for position in range(buckets.position(request.invoked_ns), buckets.position(request.done_ns) + 1):
            is_busy[position] = True
    runs = (list(run) for was_busy, run in groupby(range(len(is_busy)), is_busy.__getitem__) if not was_busy)
    return {position for run in runs if len(run) >= IDLE_BUCKETS_MIN for position in run}


def _latency(requests: Sequence[Operation], silences: Iterable[Silence], buckets: _Buckets) -> list[Series]:
    """An error that comes at once is no good latency. It is left out, and the silence counts as one request instead."""
    waits = [
        (silence.part if isinstance(silence.part, int) else None, silence.start_ns, silence.end_ns)
        for silence in silences
        if _is_stuck(silence.length_ns)
    ]
    waits += [
        (request.shard, request.invoked_ns, request.done_ns)
        for request in requests
        if not waits_on_purpose(request) and (was_answered(request) or _is_stuck(request.done_ns - request.invoked_ns))
    ]
    by_shard: list[defaultdict[int | None, list[int]]] = [defaultdict(list) for _ in buckets.intervals]
    for shard, start_ns, end_ns in waits:
        for position in range(buckets.position(start_ns), buckets.position(end_ns) + 1):
            by_shard[position][shard].append(end_ns - start_ns)

    def slowest_s(share: float) -> Iterator[float | None]:
        for bucket in by_shard:
            latency_ns = max((percentile(latencies_ns, share) for latencies_ns in bucket.values()), default=0)
            yield round(latency_ns / 1e9, 6) or None  # A logarithmic axis cannot show 0.

    return [
        Series("median", buckets.points(slowest_s(0.5)), FIRST_TONE),
        Series("99th percentile", buckets.points(slowest_s(0.99)), THIRD_TONE, DASHED),
    ]


def _waiting(requests: Sequence[Operation], buckets: _Buckets) -> list[Series]:
    """Return the mean number of requests in progress."""
    all_ns, stuck_ns, intended_ns = ([0] * len(buckets.intervals) for _ in range(3))
    for request in requests:
        is_intended = waits_on_purpose(request)
        is_stuck = not is_intended and _is_stuck(request.done_ns - request.invoked_ns)
        for position, waited_ns in buckets.overlaps(request.invoked_ns, request.done_ns):
            (intended_ns if is_intended else all_ns)[position] += waited_ns
            stuck_ns[position] += waited_ns if is_stuck else 0
    others = [
        Series(f"of those, for {LONG_OUTAGE_MS} ms or more", buckets.per_time(stuck_ns, 1), "bad", DASHED),
        Series("for a lock or a message, as intended", buckets.per_time(intended_ns, 1), "muted", DOTTED),
    ]
    return [Series("for an answer", buckets.per_time(all_ns, 1), FIRST_TONE), *filter(_has_values, others)]


def _is_stuck(wait_ns: int) -> bool:
    return wait_ns >= LONG_OUTAGE_MS * 1e6


def _has_values(series: Series) -> bool:
    return any(value for _, value in series.points)
