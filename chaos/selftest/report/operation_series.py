"""Computes the charts of what the clients experienced: throughput, latency and waiting requests.

A series is one line of a chart. Each of its points covers a *bucket* of the run, and there are few enough for any run.

Clients that are stuck send no further requests, so the latencies of the others alone would improve in an outage. This
is coordinated omission. A request that is slower than `STUCK_NS` therefore counts in every bucket that it waits in,
once for each usual request that would have fitted into its wait there, as in HdrHistogram. A wait for a lock or a
message is intended, and has no latency.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from math import ceil
from typing import NamedTuple

from tenfold.chaos.base.report.page import DASHED, DOTTED, FIRST_TONE, THIRD_TONE, Series
from tenfold.chaos.base.statistics import percentile
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.outages import waits_on_purpose, was_answered
from tenfold.chaos.selftest.checkers.result import counts_as_failed
from tenfold.chaos.selftest.history import Operation

POINTS_MAX = 400
STEP_NS = 200_000_000
"""A bucket lasts a multiple of this time."""
STUCK_NS = STEP_NS
USUAL_NS_MIN = 100_000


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
        self.intervals = list(map(Interval, starts_ns, [*starts_ns[1:], end_ns]))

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


def client_series(requests: Sequence[Operation], end_ns: int, stalls: Iterable[Interval] = ()) -> ClientSeries:
    """Return the series of the requests that ended, in a run that lasted until `end_ns`.

    `stalls` are the times in which a shard answered none. Each counts as one waiting request, because an error that
    comes at once is no good latency.
    """
    buckets = _Buckets(end_ns)
    return ClientSeries(
        _throughput(requests, buckets), _latency(requests, stalls, buckets), _waiting(requests, buckets)
    )


def _throughput(requests: Sequence[Operation], buckets: _Buckets) -> list[Series]:
    """An answer counts when it arrives. An error counts when its request began, not when its deadline passed."""
    answered, failed, unknown = ([0] * len(buckets.intervals) for _ in range(3))
    for request in requests:
        if request.type == "info":
            unknown[buckets.position(request.invoked_ns)] += 1
        elif counts_as_failed(request):
            failed[buckets.position(request.invoked_ns)] += 1
        else:
            answered[buckets.position(request.done_ns)] += 1
    errors = [
        Series("failed", buckets.per_time(failed, 1e9), "bad", DASHED),
        Series("outcome unknown", buckets.per_time(unknown, 1e9), THIRD_TONE, DOTTED),
    ]
    return [Series("answered", buckets.per_time(answered, 1e9), FIRST_TONE), *filter(_has_values, errors)]


def _latency(requests: Sequence[Operation], stalls: Iterable[Interval], buckets: _Buckets) -> list[Series]:
    samples: list[list[tuple[int, float]]] = [[] for _ in buckets.intervals]  # the latency and the weight of each
    stuck = [stall for stall in stalls if stall.end_ns - stall.start_ns > STUCK_NS]
    for request in requests:
        latency_ns = request.done_ns - request.invoked_ns
        if waits_on_purpose(request):
            continue
        if latency_ns > STUCK_NS:
            stuck.append(Interval(request.invoked_ns, request.done_ns))
        elif was_answered(request):
            samples[buckets.position(request.invoked_ns)].append((latency_ns, 1))
    usual_ns = percentile((latency_ns for bucket in samples for latency_ns, _ in bucket), 0.5) or STUCK_NS
    for start_ns, end_ns in stuck:
        for position, waited_ns in buckets.overlaps(start_ns, end_ns):
            if waited_ns:
                samples[position].append((end_ns - start_ns, waited_ns / max(usual_ns, USUAL_NS_MIN)))
    for bucket in samples:
        bucket.sort()
    return [
        Series("median", buckets.points(_quantile_s(bucket, 0.5) for bucket in samples), FIRST_TONE),
        Series("99th percentile", buckets.points(_quantile_s(bucket, 0.99) for bucket in samples), THIRD_TONE, DASHED),
    ]


def _quantile_s(samples: Sequence[tuple[int, float]], share: float) -> float | None:
    """Return the weighted quantile of sorted samples. None stands for no sample, and for 0, which has no logarithm."""
    totals = list(accumulate(weight for _, weight in samples))
    reached = (ns for (ns, _), total in zip(samples, totals, strict=True) if total >= share * totals[-1])
    return round(next(reached, 0) / 1e9, 6) or None


def _waiting(requests: Sequence[Operation], buckets: _Buckets) -> list[Series]:
    """Return the mean number of requests in progress."""
    for_answer_ns, intended_ns = ([0] * len(buckets.intervals) for _ in range(2))
    for request in requests:
        totals_ns = intended_ns if waits_on_purpose(request) else for_answer_ns
        for position, waited_ns in buckets.overlaps(request.invoked_ns, request.done_ns):
            totals_ns[position] += waited_ns
    intended = Series("for a lock or a message, as intended", buckets.per_time(intended_ns, 1), "muted", DOTTED)
    return [Series("for an answer", buckets.per_time(for_answer_ns, 1), FIRST_TONE), *filter(_has_values, [intended])]


def _has_values(series: Series) -> bool:
    return any(value for _, value in series.points)
