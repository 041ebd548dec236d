"""The longest outage of the cluster in a run: a period in which a shard had no leader that responded.

It is measured by polling the nodes, so it needs no view of the clients. Only a period that overlaps a fault of a node
counts, because on a busy host a healthy leader can miss a poll.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.report.markup import format_duration
from tenfold.cluster.telemetry.samples import Sample
from tenfold.cluster.types import META_SHARD


class ClusterOutage(NamedTuple):
    start_s: float
    """Since the origin of the report's clock."""
    duration_s: float
    shard: int
    is_total: bool
    """Whether all shards were without a leader at some moment of it."""
    has_ended: bool

    def describe(self) -> str:
        shard = "the metadata shard" if self.shard == META_SHARD else f"shard {self.shard}"
        duration = format_duration(self.duration_s) + ("" if self.has_ended else ", until the end of the run")
        text = f"the longest outage began at {self.start_s:.1f} s: {shard} had no leader for {duration}"
        return f"{text}, and at its worst no shard had one" if self.is_total else text


def find_longest_outage(
    samples: Iterable[Sample], origin_s: float, fault_periods: Iterable[tuple[float, float]]
) -> ClusterOutage | None:
    """Return the longest outage that overlaps one of `fault_periods`. Those and `origin_s` are Unix times."""
    timeline = ClusterTimeline(origin_s)
    total_outages_s = []
    for sample in samples:
        timeline.add(sample)
        if not any(shard.leader for shard in sample.shards):
            total_outages_s.append(sample.time_s - origin_s)
    outages = [
        ClusterOutage(
            period.start_s,
            period.end_s - period.start_s,
            shard,
            is_total=any(period.start_s <= time_s <= period.end_s for time_s in total_outages_s),
            has_ended=period is not timeline.leaderships[shard][-1],
        )
        for start_s, end_s in fault_periods
        for shard, period in timeline.leaderless_periods(start_s - origin_s, end_s - origin_s)
        if period.end_s > period.start_s
    ]
    return max(outages, key=lambda outage: outage.duration_s, default=None)
