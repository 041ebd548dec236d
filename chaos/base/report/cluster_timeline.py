"""Track the leader of each shard and the cluster's events during a chaos run, and draw them in the HTML report.

The input is a series of samples. A sample is the result of polling all nodes once: the leader and term of each shard,
and the events that the nodes logged, such as elections. Consecutive samples with the same leader and term are merged
into one period, so the timeline stays small however long the run is.

In the chart, a lane is a row, a span is a bar in that row, and a tone is a colour.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from tenfold.chaos.base.report.markup import (
    Block,
    details,
    format_count,
    format_time,
    omission,
    page_only,
    section,
    table,
)
from tenfold.chaos.base.report.page import Lane, LaneChart, LegendEntry, Page, Span
from tenfold.cluster.ports import Dial
from tenfold.cluster.telemetry.events import LEADER_ELECTED, Category, Event
from tenfold.cluster.telemetry.sampler import Sampler
from tenfold.cluster.telemetry.samples import NodeState, Sample
from tenfold.cluster.types import META_SHARD
from tenfold.cluster.wire import channel

SAMPLE_EVERY_S = 0.25
SAMPLE_TIMEOUT_S = 1.0
"""Long enough that a busy leader is rarely mistaken for a paused one."""
SPANS_MAX = 12_000
"""The chart has at most this many bars, divided equally among the shards."""
EVENTS_MAX = 500
NO_TERM = 0
"""The term of a period without a leader."""


@dataclass(slots=True)
class Leadership:
    """A period in which `node` led a shard. If `node` is empty, no leader responded."""

    node: str
    term: int
    start_s: float
    end_s: float


class ClusterTimeline:
    """The leaders and events of a run. Its times are seconds since the Unix time `origin_s`."""

    def __init__(self, origin_s: float = 0.0) -> None:
        self.origin_s = origin_s
        self.leaderships: defaultdict[int, list[Leadership]] = defaultdict(list)
        self.events: list[Event] = []
        self.elections = 0
        """How many leaders were elected during the whole run, even if their events were forgotten."""
        self.on_event: Callable[[Event], None] = lambda event: None
        self._elected_s: dict[tuple[int, int], float] = {}  # by shard and term

    def add(self, sample: Sample) -> None:
        """Record a sample's leader of each shard, and its events since `origin_s` other than faults."""
        # Faults are left out because the report has its own record of them.
        for event in sample.events:
            if event.time_s >= self.origin_s and event.category != Category.FAULT:
                self.events.append(event)
                self.elections += event.name == LEADER_ELECTED
                self.on_event(event)
            if event.name == LEADER_ELECTED:
                self._elected_s[int(event.fields["shard"]), int(event.fields["term"])] = event.time_s - self.origin_s
        refusing = {node.node for node in sample.nodes if node.state is NodeState.REFUSING}
        for shard in sample.shards:
            if not shard.leader and any(replica.node in refusing for replica in shard.replicas):
                continue  # That node may well lead it.
            term = shard.term if shard.leader else NO_TERM
            self._observe(shard.shard, shard.leader, term, sample.time_s - self.origin_s)

    def forget_before(self, time_s: float) -> None:
        """Drop the events and the periods that had ended by this time of the run."""
        self.events = [event for event in self.events if event.time_s - self.origin_s >= time_s]
        self._elected_s = {key: elected_s for key, elected_s in self._elected_s.items() if elected_s >= time_s}
        for periods in self.leaderships.values():
            while len(periods) > 1 and periods[0].end_s < time_s:
                del periods[0]

    def _observe(self, shard: int, leader: str, term: int, now_s: float) -> None:
        """Extend the shard's last period, or begin another if the leader or the term changed. `leader` may be empty."""
        periods = self.leaderships[shard]
        if not periods:
            periods.append(Leadership(leader, term, now_s, now_s))
            return
        last = periods[-1]
        if (last.node, last.term) == (leader, term):
            last.end_s = max(last.end_s, now_s)
            return
        # The election event gives a more exact time for the change than the sample does. It is removed once used,
        # because a paused leader may come back in the same term, and that period does not begin at the election.
        changed_s = max(last.start_s, self._elected_s.pop((shard, term), now_s))
        last.end_s = changed_s
        periods.append(Leadership(leader, term, start_s=changed_s, end_s=max(changed_s, now_s)))

    @asynccontextmanager
    async def watching(
        self, addresses: Callable[[], Mapping[str, str]], now_ns: int, dial: Dial = channel.dial
    ) -> AsyncIterator[None]:
        """Sample the nodes in the background for as long as the block runs.

        `now_ns` is the time since the start of the run. `origin_s` is set to that start, so that the times of this
        timeline match those of the recorded operations and faults.

        `addresses` returns the current address of each node by its name, and `dial` opens a channel to an address.
        """
        self.origin_s = time.time() - now_ns / 1e9

        async def watch() -> None:
            async for sample in sampler.samples(SAMPLE_EVERY_S):
                self.add(sample)

        async with Sampler(addresses, timeout_s=SAMPLE_TIMEOUT_S, dial=dial) as sampler:
            task = asyncio.create_task(watch(), name="cluster timeline")
            try:
                yield
            finally:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task


def leaders_section(page: Page, timeline: ClusterTimeline) -> Block | None:
    """Return the chart of leaders and the list of events, or None if no node was sampled."""
    if not timeline.leaderships:
        return None
    leaders = {period.node for periods in timeline.leaderships.values() for period in periods if period.node}
    # Sorting by length first puts n2 before n10.
    tones = {node: tone for tone, node in enumerate(sorted(leaders, key=lambda node: (len(node), node)))}
    spans_per_shard = SPANS_MAX // len(timeline.leaderships)
    lanes = [
        Lane(
            "metadata" if shard == META_SHARD else f"shard {shard}",
            [_span(period, tones) for period in periods[:spans_per_shard]],
        )
        for shard, periods in sorted(timeline.leaderships.items())
    ]
    legend = [LegendEntry(node, tone) for node, tone in tones.items()]
    legend.append(LegendEntry("no leader responded", "bad", dashed=True))
    periods_shown = sum(len(lane.spans) for lane in lanes)
    periods_total = sum(map(len, timeline.leaderships.values()))
    leaders_chart = section(
        "Leaders",
        "Each row is a shard, and each bar is the node that led it. A shard without a leader serves no requests.",
        page.chart(LaneChart("The leader of each shard over time", lanes, legend)),
        omission(periods_shown, periods_total, "periods"),
        _event_list(timeline),
    )
    return page_only(leaders_chart)


def _event_list(timeline: ClusterTimeline) -> Block | None:
    """Return a collapsed table of the first `EVENTS_MAX` events, or None if there are none."""
    if not timeline.events:
        return None
    events = sorted(timeline.events, key=lambda event: event.time_s)
    rows = [
        (format_time(event.time_s - timeline.origin_s), event.category, event.text) for event in events[:EVENTS_MAX]
    ]
    return details(
        format_count(len(events), "event") + " of the cluster",
        table(["time", "kind", "event"], rows),
        omission(len(rows), len(events), "events"),
    )


def _span(period: Leadership, tones: Mapping[str, int]) -> Span:
    """Return a period's bar in the colour of its leader, or a dashed one if there was no leader."""
    if not period.node:
        return Span(period.start_s, period.end_s, "", "bad", "no leader", dashed=True)
    return Span(period.start_s, period.end_s, period.node, tones[period.node], f"{period.node}, term {period.term}")
