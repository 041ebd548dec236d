"""What the trace of a run shows beside those of the clean runs. Excuses and causes both rest on these observations."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import NamedTuple

from tenfold.chaos.programs.explore import vocabulary
from tenfold.chaos.programs.gating.ids_and_times import mask_ids
from tenfold.chaos.programs.gating.plan import HOLDS, PlannedFault, Shape
from tenfold.chaos.programs.gating.trace import EVENTS_MAX, IncidentKind, Request, Status, Trace
from tenfold.cluster.faults.kinds import Kind

WORD = re.compile(r"[A-Za-z]{2,}")
ABSENT_VALUES = frozenset(("NULL", "null", "None", "nil"))
"""A write that has one of these where a clean run has a value is the usual write, and no error handler's."""
OPEN_READS_MAX = 50
"""A write seldom rests on a read that lies further back, and the bound keeps a long trace cheap."""


class CleanTraces:
    """The traces of the clean runs, of which there is at least one."""

    def __init__(self, traces: Sequence[Trace]) -> None:
        self.traces = traces
        self.latest = traces[-1]
        self.calls = {shape: calls.kept for trace in traces for shape, calls in trace.shapes.items() if calls.kept}
        """The kept calls of each shape, from the last clean run that has it."""

    @cached_property
    def requests(self) -> list[Request]:
        return [request for calls in self.calls.values() for request in calls]

    @cached_property
    def is_concurrent(self) -> bool:
        return any(trace.is_concurrent for trace in self.traces)

    @cached_property
    def write_counts(self) -> list[Counter[Shape]]:
        return [_count_by_shape(lasting_writes(trace.requests)) for trace in self.traces]

    @cached_property
    def consumers(self) -> set[str]:
        """The processes that get work from a queue or a log."""
        return {request.point.shape.process for request in self.requests if vocabulary.is_receipt(request)}

    @cached_property
    def _lease_names(self) -> set[tuple[str, str]]:
        """The protocol and the masked name of each lock, and of the paths above it."""
        names = set()
        for request in self.requests:
            if request.holdings and not vocabulary.is_receipt(request):
                for name in map(mask_ids, request.message.resources):
                    parts = name.split("/")
                    names |= {(request.message.protocol, "/".join(parts[: end + 1])) for end in range(len(parts))}
        return names

    def is_about_lock(self, request: Request) -> bool:
        """Return whether a request only takes, inspects or releases a lock."""
        protocol, names = request.message.protocol, [mask_ids(name) for name in request.message.resources]
        known = self._lease_names
        # The name of a sequential znode extends the one that its creation gives.
        return bool(names) and all(
            (protocol, name) in known or (protocol, name.rpartition("/")[0] or name) in known for name in names
        )

    def is_application_write(self, request: Request) -> bool:
        """Return whether a request writes the program's data, as opposed to taking or releasing work or a lock."""
        is_bookkeeping = vocabulary.is_receipt(request) or vocabulary.is_acknowledgement(request)
        return request.message.is_write and not is_bookkeeping and not self.is_about_lock(request)

    def takes_new_path(self, request: Request) -> bool:
        """Return whether a call has a shape that no clean run has, or a constant such as a new status."""
        shape = request.point.shape
        if shape not in self.calls:
            return True
        first, *others = (_words_of(trace.shapes[shape].kept) for trace in self.traces if shape in trace.shapes)
        return all(words == first for words in others) and not _words_of([request]) <= first | ABSENT_VALUES

    def next_write(self, request: Request) -> Request | None:
        """Return the write that follows the call with this request's point in a clean run."""
        counterpart = self.latest.request_at(request.point)
        later = self.latest.requests_after(counterpart) if counterpart else []
        own = (other for other in later if counterpart and other.actor == counterpart.actor)
        return next((other for other in own if other.message.is_write), None)

    def earlier_steps(self, request: Request) -> list[Request]:
        """Return the writes that precede a call in the same round of its loop, judging by the first round."""
        shape = request.point.shape
        if shape not in self.latest.shapes or not self.latest.shapes[shape].kept:
            return []
        first = self.latest.shapes[shape].kept[0]
        own = [other for other in self.latest.requests_before(first) if other.actor == first.actor]
        return [
            write
            for write in lasting_writes(own)
            if self.is_application_write(write)
            and self.latest.count_of(write.point.shape) >= self.latest.count_of(shape)
        ]


def lasting_writes(requests: Iterable[Request]) -> list[Request]:
    """Return the writes that changed data for good. A commit is represented by the writes of its transaction."""
    lasting = []
    uncommitted: dict[object, list[Request]] = defaultdict(list)
    for request in requests:
        if vocabulary.is_commit(request):
            statements = uncommitted.pop(request.connection, [])
            lasting += statements if request.has_changed_data else []
        elif request.message.in_transaction and request.status is not Status.OK:
            uncommitted.pop(request.connection, None)
        elif request.has_changed_data and request.message.is_write:
            (uncommitted[request.connection] if request.message.in_transaction else lasting).append(request)
    return lasting


def excess_writes(trace: Trace, clean: CleanTraces) -> list[Request]:
    """Return the last write of each shape that took effect more often than in any clean run."""
    writes = lasting_writes(trace.requests)
    counts = _count_by_shape(writes)
    latest = {write.point.shape: write for write in writes if write.point.shape in clean.calls}
    return [write for shape, write in latest.items() if all(counts[shape] > run[shape] for run in clean.write_counts)]


def missing_writes(trace: Trace, clean: CleanTraces) -> list[Request]:
    """Return a clean run's first write of each shape that took effect less often than in every clean run."""
    if len(trace.events) >= EVENTS_MAX:
        return []
    counts = _count_by_shape(lasting_writes(trace.requests))
    shapes = [
        shape for shape in clean.write_counts[-1] if all(counts[shape] < run[shape] for run in clean.write_counts)
    ]
    return [clean.calls[shape][0] for shape in shapes if shape in clean.calls]


def find_cache_fill(requests: Sequence[Request], concerns_entry: Callable[[Request], bool]) -> Request | None:
    """Return a write of an entry that its sender had just missed, and for which it has changed nothing else."""
    misses: dict[str, list[Request]] = defaultdict(list)  # by actor, since its last write of other data
    for request in requests:
        if not request.message.is_write:
            if request.is_miss and concerns_entry(request):
                misses[request.actor].append(request)
        elif concerns_entry(request):
            if any(map(request.conflicts_with, misses[request.actor])):
                return request
        elif request.has_changed_data and not request.holdings:  # A lock may guard the fill against a stampede.
            misses.pop(request.actor, None)
    return None


def count_calls(writes: Sequence[Request]) -> tuple[Counter[Shape], int]:
    """Return how many calls of each shape have an attempt among the writes, and how many resources they name."""
    calls = Counter(point.shape for point in {write.point for write in writes})
    return calls, len({name for write in writes for name in write.message.resources})


def is_applied_twice(fault: PlannedFault, trace: Trace) -> bool:
    """Return whether a write was accepted again at its retry. A service may have deduplicated it all the same."""
    first, *retries = trace.attempts(fault)
    is_repeated = any(retry.has_changed_data for retry in retries)
    return fault.action.hides_success and first.message.is_write and first.has_changed_data and is_repeated


def has_failed_for_caller(fault: PlannedFault, trace: Trace) -> bool:
    """Return whether the fault failed the last attempt of its call, so that the application got an error."""
    last = trace.attempts(fault)[-1]
    is_hit = last.fault is not None and fault.action.kind not in HOLDS
    return is_hit and (last.status is not Status.OK or fault.action.hides_success)


def has_died(actor: str, trace: Trace) -> bool:
    return any(death.actor == actor for death in trace.incidents(IncidentKind.DEATH))


class Compensation(NamedTuple):
    """How a program dealt with a write that failed for good."""

    failed: Request
    handler: list[Request]
    """The writes that followed, and that no clean run has."""
    forgotten: list[Request]
    """The writes that took effect before the failure or in spite of it, and that the handler did not touch."""


def find_compensation(fault: PlannedFault, trace: Trace, clean: CleanTraces) -> Compensation | None:
    """Return the error handler that ran after a fault, or None if the program went on as if nothing had failed."""
    failed = trace.hits[fault]
    if not failed.message.is_write or not has_failed_for_caller(fault, trace) or has_died(failed.actor, trace):
        return None
    later = [request for request in trace.requests_after(trace.attempts(fault)[-1]) if request.actor == failed.actor]
    handler = [write for write in lasting_writes(later) if clean.takes_new_path(write)]
    if not handler or _includes_next_step(handler, clean.next_write(failed)):
        return None
    effects = [*clean.earlier_steps(failed), *([failed] if failed.has_changed_data else [])]
    forgotten = [effect for effect in effects if not _is_undone(effect, handler)]
    return Compensation(failed, handler, forgotten)


def _includes_next_step(handler: Sequence[Request], next_write: Request | None) -> bool:
    """Return whether a supposed handler writes all that the usual next step does, such as the status "paid"."""
    if next_write is None or vocabulary.is_commit(next_write):
        return False
    return any(_words_of([next_write]) <= _words_of([write]) for write in handler)


def _is_undone(effect: Request, handler: Sequence[Request]) -> bool:
    """Return whether the handler writes to all that an effect wrote to. An HTTP service undoes under another path."""
    protocol = effect.message.protocol
    same_service = [write for write in handler if write.message.protocol == protocol]
    touched = {mask_ids(name) for write in same_service for name in write.message.resources}
    is_touched = vocabulary.is_dependency(protocol) or touched.issuperset(map(mask_ids, effect.message.resources))
    return bool(same_service) and is_touched


class Interleaving(NamedTuple):
    """A client's read, another's conflicting write, and the first one's next write, in that order."""

    read: Request
    rival: Request
    write: Request


def find_overwrites(trace: Trace) -> list[Interleaving]:
    """Return the writes that came second, after two clients had sent the same read and got the same answer.

    Threads and tasks swap the connections of a pool, so the requests of a concurrent actor are paired by their order.
    """
    reads: dict[str, list[Request]] = defaultdict(list)  # by actor, those that no write has followed yet
    rivals: dict[Request, Request] = {}
    lasting = set(lasting_writes(trace.requests))
    overwrites = []
    for request in trace.requests:
        open_reads = reads[request.actor]
        if not request.message.is_write:
            if request.actor not in trace.concurrent_actors:
                open_reads[:] = [read for read in open_reads if not _is_same_read(read, request, by_answer=False)]
            open_reads[:] = [*open_reads[-OPEN_READS_MAX:], request] if request.status is Status.OK else open_reads
        elif basis := next((read for read in reversed(open_reads) if read.conflicts_with(request)), None):
            open_reads.remove(basis)
            if request not in lasting:
                continue
            if basis in rivals and rivals[basis].conflicts_with(request):
                overwrites.append(Interleaving(basis, rivals[basis], request))
            rivals |= {read: request for others in reads.values() for read in others if _is_same_read(read, basis)}
    return overwrites


def _is_same_read(first: Request, second: Request, *, by_answer: bool = True) -> bool:
    return first.message.digest == second.message.digest and (not by_answer or first.result == second.result)


def find_interleaving(trace: Trace) -> Interleaving | None:
    """Return the first write whose sender had read data that another client has changed since."""
    reads: dict[object, list[Request]] = defaultdict(list)  # by connection, since its last lasting write
    overtaken: dict[object, tuple[Request, Request]] = {}
    for request in trace.requests:
        connection = request.connection
        if not request.message.is_write:
            reads[connection].append(request)
            continue
        if request.has_changed_data and connection in overtaken:
            return Interleaving(*overtaken[connection], request)
        if request.has_changed_data:
            for other in reads.keys() - {connection}:
                if read := next(filter(request.conflicts_with, reads[other]), None):
                    overtaken[other] = read, request
        if not request.message.in_transaction:  # A write that was refused is followed by a new read.
            overtaken.pop(connection, None)
            reads.pop(connection, None)
    return next(iter(find_overwrites(trace)), None)


def count_dropped_jobs(trace: Trace) -> dict[str, int]:
    """Return how many jobs each library took without recording them, unless a fault was aimed at those requests."""
    if len(trace.events) >= EVENTS_MAX or any(hit.is_handover for hit in trace.hits.values()):
        return {}
    handovers = [request.message for request in trace.requests if request.is_handover and request.has_changed_data]
    return {queue.name: count for queue in trace.job_queues if (count := queue.count_dropped_jobs(handovers))}


def _count_by_shape(requests: Iterable[Request]) -> Counter[Shape]:
    return Counter(request.point.shape for request in requests)


def _words_of(requests: Iterable[Request]) -> set[str]:
    """Return the words in the arguments of requests, apart from ids and numbers."""
    return {word for request in requests for word in WORD.findall(mask_ids(request.message.summary))}


def was_followed_up(fault: PlannedFault, trace: Trace, clean: CleanTraces) -> bool:
    """Return whether a request with an incomplete reply was repeated or continued."""
    hit = trace.hits[fault]
    if trace.count_of(hit.point.shape) > clean.latest.count_of(hit.point.shape):
        return True
    # A run that has failed early has fewer requests than a clean one, in spite of its retry.
    following = next((later.message for later in trace.requests_after(hit) if later.actor == hit.actor), None)
    if following is None or fault.action.kind != Kind.CUT_REPLY:
        return False
    return (following.operation, following.resources) == (hit.message.operation, hit.message.resources)
