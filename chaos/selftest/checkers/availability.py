"""Checks `cluster-available`: a shard with a healthy majority answers within the promised time.

It rests on the canary, a client that keeps sending one request to each shard and repeats it until it is answered:

canary  a request to `shard` was first sent at `occurred_ns`; `ok` if it was answered, `info` if the faults ended

A request of another `protocol` uses an open connection, to `node` if that is known and stayed the same. That node must
answer or hang up, whatever its own fault, unless it is paused.

The promise is broken if one and the same majority was healthy, connected and running for the promised time while one
request waited. `node_health.py` defines those terms. A new fault in that majority therefore restarts that time, and
a fault of any other node does not.
"""

from collections.abc import Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.nemesis.fault import PROMISED_TIMEOUTS
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.leaders import Interval, clip_intervals
from tenfold.chaos.selftest.checkers.node_health import NodeHealth, find_majorities
from tenfold.chaos.selftest.checkers.occasions import ADD_KILLS
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.types import META_SHARD

CANARY = "canary"
FAILURES = Effect.TAKES_DOWN | Effect.STOPS_CLEANLY | Effect.CUTS_CLIENTS
"""The faults after which a shard may need another leader, or its clients another route."""

AVAILABLE = Guarantee(
    "cluster-available",
    f"While a majority of a shard is healthy and fully connected, the shard answers every request within "
    f"{PROMISED_TIMEOUTS} election timeouts. A timeout below one second counts as one second.",
    "A request is sent to a shard while one of its nodes or links fails, and a majority stays healthy.",
    advice=f"use at least three replicas, and {ADD_KILLS}",
    bug="slow-failover",
    faults="stalled-disk",
)


class _Wait(NamedTuple):
    """The part of a request's wait in which a majority was healthy and connected."""

    request: Event
    majority: tuple[str, ...]
    interval: Interval

    @property
    def length_ns(self) -> int:
        return self.interval.end_ns - self.interval.start_ns


def describe_silence(shard: int, seconds: float, majority: Sequence[str], promised_s: float) -> str:
    """Return the sentence for a shard that has broken the promise."""
    name = "the metadata shard" if shard == META_SHARD else f"shard {shard}"
    *others, last = majority
    nodes = f"{', '.join(others)} and {last}" if others else last
    return (
        f"{name} left a request unanswered for {seconds:.1f} s while {nodes}, a majority, "
        f"had no fault; {promised_s:g} s are promised"
    )


def check_availability(history: History, health: NodeHealth) -> tuple[Assessment, list[Witness]]:
    """Return the guarantee's row, and its violations."""
    violations = []
    starved = []
    occasions = []
    protocols = set()
    excused = []
    for request in (event for event in history.cluster_events if event.f == CANARY):
        interval = Interval(request.occurred_ns or 0, request.time)
        late = _late_waits(health, request, interval)
        if proven := [wait for wait in late if _was_running(health, wait)]:
            violations.append(_witness(health, max(proven, key=lambda wait: wait.length_ns)))
        elif late:
            starved += late
        elif request.type == "ok" and _is_occasion(health, request, interval):
            occasions.append(interval.end_ns - interval.start_ns)
            protocols.add(request.protocol)
        elif not any(health.healthy_majorities(request.voters or (), interval)):
            excused.append(interval.end_ns - interval.start_ns)
    if starved and not violations:
        waited_s = max(wait.length_ns for wait in starved) / SECOND_NS
        advice = f"a request waited {waited_s:.1f} s, but the host starved the nodes; run it on a quieter host"
        return AVAILABLE._replace(advice=advice).assess(0, ""), []
    evidence = (
        f"{format_count(len(occasions), 'request')} during a failure got an answer, the slowest after "
        f"{max(occasions, default=0) / SECOND_NS:.1f} s; {health.promised_ns / SECOND_NS:g} s are promised"
    )
    if names := sorted(filter(None, protocols)):
        evidence += f"; also over {', '.join(names)}"
    if max(excused, default=0) > max([SECOND_NS, *occasions]):
        evidence += f"; without a healthy majority, requests waited up to {max(excused) / SECOND_NS:.1f} s"
    return AVAILABLE.assess(len(occasions), evidence, violations), violations


def _late_waits(health: NodeHealth, request: Event, interval: Interval) -> list[_Wait]:
    """Return the waits of a request that were longer than promised, whether or not the nodes were running."""
    if interval.end_ns - interval.start_ns <= health.promised_ns:
        return []
    majorities = find_majorities(request.voters or ())
    pauses = _pauses_of_connection(health, request)
    waits = (
        _Wait(request, group, part) for group in majorities for part in health.healthy_parts(group, interval, pauses)
    )
    return [wait for wait in waits if wait.length_ns > health.promised_ns]


def _pauses_of_connection(health: NodeHealth, request: Event) -> list[Interval]:
    """Return the pauses of the nodes that may have had a request's connection. The native client depends on none."""
    return [
        Interval(period.start_ns, period.end_ns)
        for period in health.periods
        if request.protocol and period.step.effects & Effect.FREEZES and request.node in (None, period.target)
    ]


def _was_running(health: NodeHealth, wait: _Wait) -> bool:
    """Return whether the majority had the promised time. Scraps of a long starvation do not add up to a failover."""
    nodes = [*wait.majority, wait.request.node] if wait.request.node else wait.majority
    has_had_time = health.running_ns(nodes, wait.interval) > health.promised_ns
    return has_had_time and health.were_mostly_running(nodes, wait.interval)


def _is_occasion(health: NodeHealth, request: Event, interval: Interval) -> bool:
    voter_sets = request.voters or ()
    has_failure = any(
        period.step.effects & FAILURES and any(period.target in voters for voters in voter_sets)
        for period in health.periods_during(interval)
    )
    is_excused = clip_intervals(_pauses_of_connection(health, request), *interval)
    return has_failure and not is_excused and any(health.healthy_majorities(voter_sets, interval))


def _witness(health: NodeHealth, wait: _Wait) -> Witness:
    request = wait.request
    text = describe_silence(
        request.shard or META_SHARD, wait.length_ns / SECOND_NS, wait.majority, health.promised_ns / SECOND_NS
    )
    faults = dict.fromkeys(period.label for period in health.periods_during(wait.interval))
    details = [f"from {format_instant(wait.interval.start_ns, 2)}", f"during {', '.join(faults) or 'no fault'}"]
    if request.protocol:
        text = f"over {request.protocol}{f' at {request.node}' if request.node else ''}, {text}"
    if request.error:
        details.append(f"the client's error: {request.error}")
    since_ns, seen_ns = wait.interval
    return Witness(f"{text} ({'; '.join(details)})", guarantee=AVAILABLE.name, since_ns=since_ns, seen_ns=seen_ns)
