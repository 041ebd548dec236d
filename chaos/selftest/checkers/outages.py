"""Gives the requests of a history to the meter of `base/outage_meter.py`. `outage_causes.py` explains what it finds.

A request counts as answered if it succeeded, or if the shard refused it, as for a condition that did not hold. Waiting
for a lock or a message is no outage. Neither is a client's own delay: a pause in its upload, or a fault that hit it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter
from typing import NamedTuple

from msgspec import structs

from tenfold.chaos.base.outage_meter import Part, Silence, TimedRequest, find_silences
from tenfold.chaos.selftest.checkers.availability import CANARY
from tenfold.chaos.selftest.checkers.confidence import was_abandoned
from tenfold.chaos.selftest.checkers.delivery import RECEIVE, RECEIVE_DEAD_LETTERS
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod, find_fault_periods, find_reported_faults
from tenfold.chaos.selftest.checkers.result import SERVICE_ERRORS, counts_as_failed
from tenfold.chaos.selftest.checkers.zones import ZONE_WRITE
from tenfold.chaos.selftest.history import ABORTED_BY_CALLER, NEVER_NS, PROCESSES_PER_WORKER, History, Operation
from tenfold.cluster.errors import Code
from tenfold.cluster.grouping import group_by_key

LONG_OUTAGE_MS = 500
"""A silence of this length is an outage whatever its cause."""
SHORT_OUTAGE_MS = 100
"""A silence of this length is an outage if a fault had left the shard without a leader."""
GIVEN_UP = frozenset({ABORTED_BY_CALLER, "LEFT", "TIMED_OUT", Code.LEASE_LOST.name})
"""The errors with which a client ends a request by itself. They show nothing about the shard."""
REFUSALS = frozenset(code.name for code in Code) - SERVICE_ERRORS - GIVEN_UP
"""The errors that are a shard's answer, such as `LOCK_HELD`."""
NOT_REQUESTS = frozenset({"believe", "lost", "lapse", "serve", "run", "deliver", "socket"})
"""The operations that are not requests to the cluster, and so have no latency.

In the lock workload, a client relies on its lock (`believe`), or has lost it (`lost`, `lapse`). In other workloads, a
backend handles a request (`serve`), a worker runs a job (`run`) or waits for one (`deliver`), or a WebSocket stays open
(`socket`).
"""


class FaultOutage(NamedTuple):
    """How long each part of the cluster, such as `shard 3`, answered no request around a fault."""

    fault: FaultPeriod
    seconds_by_part: dict[str, float]

    @property
    def longest_s(self) -> float:
        return max(self.seconds_by_part.values(), default=0.0)

    @property
    def long_parts(self) -> list[str]:
        """The parts that were unavailable for `LONG_OUTAGE_MS` or more, with `shard 2` before `shard 10`."""
        parts = [part for part, seconds in self.seconds_by_part.items() if seconds * 1000 >= LONG_OUTAGE_MS]
        return sorted(parts, key=lambda part: (len(part), part))


def completed_requests(history: History) -> list[Operation]:
    """Return the requests that ended, in the order of their ends, and without the clients' own delays.

    A request begins later by its own pause. One is left out if its process was paused or cut off meanwhile.
    """
    was_hit = _test_for_worker_faults(history)
    requests = [request for request in _ended_requests(history) if not was_hit(request)]
    requests.sort(key=attrgetter("completed_ns"))
    return requests


def _ended_requests(history: History) -> Iterator[Operation]:
    for request in history.operations:
        if request.completed_ns is not None and request.f not in NOT_REQUESTS:
            sent_ns = min(request.invoked_ns + request.pause_ms * 1_000_000, request.completed_ns)
            yield structs.replace(request, invoked_ns=sent_ns) if request.pause_ms else request


def _test_for_worker_faults(history: History) -> Callable[[Operation], bool]:
    """Return whether a request met a fault of its own process. Each workload numbers its workers separately."""
    faults_by_worker = group_by_key((fault.worker, fault) for fault in find_fault_periods(history))
    return lambda request: any(
        fault.start_ns < request.done_ns
        and request.invoked_ns < fault.end_ns
        and fault.workload in ("", request.workload)
        for fault in faults_by_worker.get(request.process // PROCESSES_PER_WORKER, ())
    )


def waits_on_purpose(request: Operation) -> bool:
    """Return whether a healthy cluster may keep a request waiting, for a lock or a message."""
    return request.lock_request.wait_ms > 0 or request.f in (RECEIVE, RECEIVE_DEAD_LETTERS, "resend")


def was_answered(request: Operation) -> bool:
    return request.type != "info" and (not counts_as_failed(request) or request.error in REFUSALS)


def was_dropped(request: Operation) -> bool:
    """Return whether the lock client dropped a renewal, as it does when another copy of it has been answered."""
    return (request.f, request.type, request.error) == ("renew", "info", None)


def measure_silences(history: History) -> dict[str, list[Silence]]:
    """Return the silences that all clients saw under "", and under its name those of each zone while it was cut off."""
    cuts = [fault for fault in find_reported_faults(history) if fault.client_zones]
    requests: dict[str, list[TimedRequest]] = {"": []}
    for zone, request in _timed_requests(history):
        if any(
            zone in cut.client_zones and cut.start_ns < request.done_ns and request.sent_ns < cut.end_ns for cut in cuts
        ):
            requests.setdefault(zone or "", []).append(request)
            request = request._replace(is_waiting=False)
        requests[""].append(request)
    return {zone: find_silences(of_zone) for zone, of_zone in requests.items()}


def _timed_requests(history: History) -> Iterator[tuple[str | None, TimedRequest]]:
    """Yield the requests of the workloads, the canary and the zone writers, each with the zone of its client.

    A canary's request of another protocol is tied to one node, so its wait shows nothing about the shard.
    """
    for event in history.cluster_events:
        was_cancelled = (event.f, event.type, event.error) == (ZONE_WRITE, "info", None)
        if event.f in (CANARY, ZONE_WRITE) and event.shard is not None and not was_cancelled:
            sent_ns = event.occurred_ns or 0
            yield event.zone, TimedRequest(event.shard, sent_ns, event.time, event.type == "ok", not event.protocol)
    was_hit = _test_for_worker_faults(history)
    for part, operation in _measured_operations(history):
        yield operation.zone, _time(part, operation, is_delayed=was_hit(operation))


def _measured_operations(history: History) -> Iterator[tuple[Part, Operation]]:
    """Yield the requests that show whether a part answers. A workload is a part if none of its requests has a shard."""
    if history.program:  # The operations of a workload file may sleep or wait.
        return
    sharded = {operation.workload for operation in history.operations if operation.shard is not None}
    for request in _ended_requests(history):
        if request.error in GIVEN_UP or was_abandoned(request) or was_dropped(request):
            continue
        if request.shard is not None:
            yield request.shard, request
        elif request.workload not in sharded:
            yield request.workload, request


def _time(part: Part, request: Operation, *, is_delayed: bool) -> TimedRequest:
    """A final read may be bulky, and so counts as waiting only if it fails."""
    is_answered = was_answered(request)
    if is_delayed or (is_answered and (request.final or waits_on_purpose(request))):
        return TimedRequest(part, request.invoked_ns, request.done_ns, is_answered, is_waiting=False)
    sent_ns = request.done_ns if waits_on_purpose(request) else request.invoked_ns
    return TimedRequest(part, sent_ns, request.done_ns, is_answered)


def find_outages(history: History) -> list[FaultOutage]:
    """Return, for each fault and part, the longest silence that overlaps the fault.

    A silence is cut off at the start of the first fault that begins after this one has ended, because that later fault
    may have caused the rest of it.
    """
    faults = [] if history.program else find_reported_faults(history)
    silences_by_part = group_by_key((silence.part, silence) for silence in measure_silences(history)[""])
    outages = []
    for fault in faults:
        next_fault_ns = min((later.start_ns for later in faults if later.start_ns > fault.end_ns), default=NEVER_NS)
        seconds_by_part = {}
        for part, silences in silences_by_part.items():
            lengths_ns = (min(one.end_ns, next_fault_ns) - one.start_ns for one in _overlapping(silences, fault))
            name = f"shard {part}" if isinstance(part, int) else part or "all requests"
            seconds_by_part[name] = max(lengths_ns, default=0) / 1e9
        outages.append(FaultOutage(fault, seconds_by_part))
    return outages


def _overlapping(silences: Sequence[Silence], fault: FaultPeriod) -> Sequence[Silence]:
    """Return those of one part's silences that overlap the fault."""
    first = bisect_left(silences, fault.start_ns, key=attrgetter("end_ns"))
    return silences[first : bisect_right(silences, fault.end_ns, key=attrgetter("start_ns"))]
