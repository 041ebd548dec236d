"""Compute the throughput and latency charts of the HTML report.

The input is the history, the record of all client operations and faults of a chaos run. A series is one line of a
chart, and has a bounded number of points however long the run is.

An operation's `f` is its name, and the `type` `info` means that its outcome is unknown. A request counts as answered if
it succeeded, or failed only because its condition did not hold.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from math import ceil
from operator import attrgetter
from typing import NamedTuple

from tenfold.chaos.base.report.page import DASHED, DOTTED, FIRST_TONE, THIRD_TONE, Series
from tenfold.chaos.base.statistics import percentile
from tenfold.chaos.selftest.checkers.result import counts_as_failed
from tenfold.chaos.selftest.history import Operation

POINTS_MAX = 400
STEP_NS = 200_000_000
"""A point of a series covers a multiple of this time."""


class _Bucket(NamedTuple):
    """The requests that ended in the period that one point of a series covers."""

    start_ns: int
    end_ns: int
    requests: Sequence[Operation]

    @property
    def middle_s(self) -> float:
        return (self.start_ns + self.end_ns) / 2 / 1e9

    def rate_per_s(self, count: int) -> float:
        """Return the rate of `count` events in this period."""
        length_ns = self.end_ns - self.start_ns
        return round(count * 1e9 / length_ns, 1) if length_ns else 0.0


def throughput_and_latency(requests: Sequence[Operation], end_ns: int) -> tuple[list[Series], list[Series]]:
    """Return the throughput series, one per outcome, and the latency series, one per quantile.

    `requests` must be in the order of completion, and `end_ns` is the end of the run. The series of failures and of
    unknown outcomes are left out if there are none.
    """
    answered = Series("answered", points=[], tone=FIRST_TONE)
    failed = Series("failed", points=[], tone="bad", dash=DASHED)
    unknown = Series("outcome unknown", points=[], tone=THIRD_TONE, dash=DOTTED)
    quantiles = {
        0.5: Series("median", points=[], tone=FIRST_TONE),
        0.99: Series("99th percentile", points=[], tone=THIRD_TONE, dash=DASHED),
    }
    for bucket in _split_into_buckets(requests, end_ns):
        failed_count = sum(map(counts_as_failed, bucket.requests))
        unknown_count = sum(request.type == "info" for request in bucket.requests)
        answered_count = len(bucket.requests) - failed_count - unknown_count
        answered.points.append((bucket.middle_s, bucket.rate_per_s(answered_count)))
        failed.points.append((bucket.middle_s, bucket.rate_per_s(failed_count)))
        unknown.points.append((bucket.middle_s, bucket.rate_per_s(unknown_count)))
        latencies_ns = sorted(request.done_ns - request.invoked_ns for request in bucket.requests)
        for share, series in quantiles.items():
            latency_s = round(percentile(latencies_ns, share) / 1e9, 6)
            series.points.append((bucket.middle_s, latency_s or None))  # A logarithmic axis cannot show 0.
    errors = [series for series in (failed, unknown) if any(value for _, value in series.points)]
    return [answered, *errors], list(quantiles.values())


def _split_into_buckets(requests: Sequence[Operation], end_ns: int) -> Iterator[_Bucket]:
    """Divide the run into at most `POINTS_MAX` periods of equal length, and yield the requests that ended in each.

    The length is a multiple of `STEP_NS`. The last period also takes the remainder of the run, which by itself may be
    too short to measure a rate. `requests` are in the order of their ends.
    """
    step_ns = STEP_NS * max(1, ceil(end_ns / POINTS_MAX / STEP_NS))
    last_start_ns = max(0, end_ns // step_ns - 1) * step_ns
    first = 0
    for start_ns in range(0, last_start_ns, step_ns):
        after_last = bisect_left(requests, start_ns + step_ns, lo=first, key=attrgetter("completed_ns"))
        yield _Bucket(start_ns, start_ns + step_ns, requests[first:after_last])
        first = after_last
    yield _Bucket(last_start_ns, end_ns, requests[first:])
