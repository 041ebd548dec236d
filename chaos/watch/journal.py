"""Keeps the history of a watcher in bounded memory, and writes it in the format of `chaos run`.

An operation is *filed* once no later one can change its meaning, so a write is filed together with its final read. The
journal drops what was filed more than `WINDOW_S` ago, and keeps only its `Totals`. Operations that show a violation
are *pinned*, and stay. The history is written at the end, so a running watcher uses no disk.
"""

import itertools
from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.outage import Outage, merge_outages
from tenfold.chaos.base.outage_meter import Silence
from tenfold.chaos.selftest.checkers.disturbances import ELECTED
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.node_health import STARVED
from tenfold.chaos.selftest.checkers.outage_causes import Explainer
from tenfold.chaos.selftest.checkers.outage_evidence import BROKEN_LINKS
from tenfold.chaos.selftest.history import (
    CLUSTER,
    NEMESIS,
    WATCHER_OPTION,
    Event,
    EventType,
    History,
    Json,
    LockFacts,
    Operation,
    make_header,
)
from tenfold.chaos.watch.meter import Meter
from tenfold.chaos.watch.refusals import REFUSED
from tenfold.chaos.watch.totals import GET, Totals, count_totals
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.topology import Topology

WINDOW_S = 300
DROPPED_AT_ONCE_NS = 2 * 10**9
FAULTS_KEPT_LONGER_NS = 10 * 10**9
"""A fault may excuse a hold of the lock that was filed after its end."""
PINNED_MAX = 1000
"""For each service. Further losses are only counted."""
FAULTS_MAX = 1000
OUTAGES_MAX = 2000
NO_LOCK = LockFacts()
"""Shared by the operations of other services, to save memory."""


class Summary(msgspec.Struct, frozen=True):
    """What a watcher knew beyond the events of its history."""

    dropped: dict[str, Totals] = {}
    complete_since_ns: int = 0
    """Operations and faults that ended before this time may have been dropped."""
    dropped_faults: int = 0
    longest_outage_ms: float = 0.0
    unchecked: list[str] = []
    """Why the run cannot be `ok`, if its history does not show that."""
    warm_since_ns: int = 0
    """Until then, the nodes were loading their services."""
    dropped_nouns: dict[str, int] = {}
    """The `dropped_faults` by their names in a report."""
    outages: list[Outage] | None = None
    """Those of the whole run, if the history is incomplete. `dropped_outages` counts the shortest beyond those."""
    dropped_outages: int = 0


@dataclass(slots=True)
class ObservedFault:
    """A fault that began between `start_ns` and `noticed_ns`. Without an `undo_step`, it is one step that lasts."""

    step: str
    undo_step: str
    target: str
    note: str
    start_ns: int
    noticed_ns: int
    end_ns: int | None = None
    links: list[tuple[str, str]] | None = None
    delay_ms: float | None = None


class _Filed(NamedTuple):
    time_ns: int
    operations: Sequence[Operation]


class Journal:
    """Records operations and faults, and reports each request to the meter. `clock` returns nanoseconds."""

    def __init__(self, clock: Callable[[], int]) -> None:
        self._clock = clock
        self._start_ns = clock()
        self.meter = Meter(self.now_ns)
        self.faults = deque[ObservedFault]()
        self.election_timeout_s = Topology().election_timeout_s
        self._order = itertools.count()
        self._filed = deque[_Filed]()
        self._pinned: dict[int, Operation] = {}
        self._pinned_counts = Counter[str]()
        self._first_replicas: dict[int, list[str]] = {}
        self._replicas: dict[int, list[str]] = {}
        self._replicas_seen_ns = 0
        self._moves = deque[Event]()
        self._leaders: defaultdict[int, deque[Event]] = defaultdict(deque)
        self._broken_links = deque[Event]()
        self._own_stalls = deque[Event]()
        self._dropped = defaultdict[str, Totals](Totals)
        self._dropped_faults = Counter[str]()
        self._old_outages: list[Outage] = []
        self._dropped_outages = 0
        self._complete_since_ns = 0

    def now_ns(self) -> int:
        return self._clock() - self._start_ns

    # -- recording -----------------------------------------------------------------------------------------------------

    def begin(self, service: str, f: str, key: str, shard: int | None, value: str | None = None) -> Operation:
        """Return an operation that starts now. Its process number is chosen when the history is written."""
        operation = Operation(0, f, key, "info", next(self._order), None, self.now_ns(), None, value, shard=shard)
        operation.workload = service
        operation.lock_request = operation.lock_reply = NO_LOCK
        return operation

    def end(self, operation: Operation, outcome: EventType) -> None:
        assert outcome != "invoke"
        operation.type = outcome
        operation.completed = next(self._order)
        operation.completed_ns = self.now_ns()

    async def send(self, operation: Operation, request: Awaitable[object]) -> TenfoldError | None:
        """Await the request of an operation that has just begun, end the operation, and return its error, if any."""
        self.meter.begin(operation)
        try:
            await request
        except TenfoldError as error:
            operation.error = error.code.name
            self.end(operation, "fail" if error.definite else "info")
            if isinstance(error, REFUSED):
                self.meter.withdraw(operation)
            return error
        else:
            self.end(operation, "ok")
            return None
        finally:
            self.meter.end(operation)

    def file(self, *operations: Operation) -> None:
        self._filed.append(_Filed(self.now_ns(), operations))

    def pin(self, *operations: Operation) -> None:
        """Keep operations of one service that show a violation, all or none."""
        service = operations[0].workload
        if self._pinned_counts[service] < PINNED_MAX:
            self._pinned_counts[service] += len(operations)
            self._pinned |= {operation.invoked: operation for operation in operations}

    def note_replicas(self, replicas: Mapping[int, list[str]]) -> None:
        """Record where the replicas are now. A change gets two events, between which it happened."""
        now_ns = self.now_ns()
        for shard, nodes in replicas.items():
            previous = self._replicas.get(shard)
            if previous is None:
                self._first_replicas[shard] = nodes
            elif previous != nodes:
                for time_ns, voters in ((self._replicas_seen_ns, previous), (now_ns, nodes)):
                    self._moves.append(Event(0, time_ns, CLUSTER, "ok", "voters", shard=shard, voters=[voters]))
            self._replicas[shard] = nodes
        self._replicas_seen_ns = now_ns

    def note_leaders(self, leaders: Iterable[tuple[int, str, int]]) -> None:
        """Record who leads now. Each item is a shard, its leader and its term."""
        for shard, node, term in leaders:
            events = self._leaders[shard]
            if not events or events[-1].term < term:
                events.append(Event(0, self.now_ns(), CLUSTER, "ok", ELECTED, node=node, shard=shard, term=term))

    def note_broken_links(self, links: list[tuple[str, str]]) -> None:
        if links != (self._broken_links[-1].links if self._broken_links else []):
            self._broken_links.append(Event(0, self.now_ns(), CLUSTER, "info", BROKEN_LINKS, links=links))

    def note_own_stall(self, since_ns: int) -> None:
        """Record that this process should have run at `since_ns`, and does so only now."""
        self._own_stalls.append(Event(0, self.now_ns(), CLUSTER, "info", STARVED, occurred_ns=since_ns))

    # -- dropping ------------------------------------------------------------------------------------------------------

    def drop_old(self) -> None:
        """Replace what was filed before the window with its totals."""
        cutoff_ns = self.now_ns() - WINDOW_S * 10**9
        if not self._filed or self._filed[0].time_ns > cutoff_ns - DROPPED_AT_ONCE_NS:
            return
        old: list[Operation] = []
        while self._filed and self._filed[0].time_ns < cutoff_ns:
            old += [operation for operation in self._filed.popleft().operations if not self._is_pinned(operation)]
        if not old:
            return
        history = self.to_history(old)
        for service in dict.fromkeys(operation.workload for operation in old):
            self._dropped[service] += count_totals(history.for_workload(service))
        self._complete_since_ns = cutoff_ns
        self._explain_old_outages(cutoff_ns)
        self._drop_faults(cutoff_ns - FAULTS_KEPT_LONGER_NS)

    def _explain_old_outages(self, cutoff_ns: int) -> None:
        """Find the causes of the silences before the window, while their evidence is still there."""
        silences = []
        while self.meter.unexplained and self.meter.unexplained[0].end_ns < cutoff_ns:
            silences.append(self.meter.unexplained.popleft())
        self._old_outages += self.explain(silences) if silences else ()
        if len(self._old_outages) > OUTAGES_MAX:
            self._old_outages.sort(key=lambda outage: -outage.duration_s)
            self._dropped_outages += len(merge_outages(self._old_outages[OUTAGES_MAX // 2 :]))
            del self._old_outages[OUTAGES_MAX // 2 :]

    def _drop_fault(self, fault: ObservedFault) -> None:
        self.faults.remove(fault)
        if noun := FaultPeriod(fault.step, fault.target, fault.note, 0, 0).counted_noun:
            self._dropped_faults[noun] += 1

    def _is_pinned(self, operation: Operation) -> bool:
        return operation.invoked in self._pinned

    def _drop_faults(self, cutoff_ns: int) -> None:
        """Drop the faults and the changes before the window, whose outages the history could no longer show."""
        for fault in [fault for fault in self.faults if fault.end_ns is not None and not self._pinned]:
            if (fault.end_ns or 0) < cutoff_ns:
                self._drop_fault(fault)
        while len(self.faults) > FAULTS_MAX:  # Beside a violation they stay for longer, because they may explain it.
            self._drop_fault(self.faults[0])
        for events in (*self._leaders.values(), self._broken_links, self._own_stalls):
            while len(events) > 1 and events[1].time < cutoff_ns:
                events.popleft()
        while self._moves and self._moves[0].time < cutoff_ns:
            move = self._moves.popleft()
            assert move.shard is not None and move.voters is not None
            self._first_replicas[move.shard] = move.voters[0]

    # -- the history ---------------------------------------------------------------------------------------------------

    def to_history(self, operations: Iterable[Operation]) -> History:
        """Return these operations with the faults so far."""
        header = make_header(
            0, {}, {"replicas": self._replicas_for_header(), "election_timeout_s": self.election_timeout_s}
        )
        faults = sorted(self._fault_events(), key=lambda event: event.time)
        return History(header, list(operations), faults, self.now_ns(), cluster_events=list(self._observations()))

    def explain(self, silences: Iterable[Silence]) -> list[Outage]:
        """Return the silences that are outages, with their causes."""
        return Explainer(self.to_history(())).explain(silences)

    def _all_outages(self) -> list[Outage]:
        recent = self.explain([*self.meter.unexplained, *self.meter.lasting_silences()])
        return sorted([*self._old_outages, *recent], key=lambda outage: outage.start_s)

    def _observations(self) -> Iterator[Event]:
        return itertools.chain(self._moves, *self._leaders.values(), self._broken_links, self._own_stalls)

    def _replicas_for_header(self) -> dict[str, list[str]]:
        return {str(shard): nodes for shard, nodes in self._first_replicas.items()}

    def write(self, path: Path, seed: int, cluster: Mapping[str, Json], unchecked: Sequence[str]) -> None:
        """Write the history. `cluster` describes the cluster for the header, and `unchecked` is as in `Summary`."""
        summary = Summary(
            dict(self._dropped),
            self._complete_since_ns,
            self._dropped_faults.total(),
            round(1000 * self.meter.longest_outage_s, 1),
            list(unchecked),
            self.meter.warm_since_ns or 0,
            dict(self._dropped_faults),
            self._all_outages() if self._dropped else None,
            self._dropped_outages,
        )
        options = {"loads": list(self.meter.services), WATCHER_OPTION: msgspec.to_builtins(summary)}
        header = make_header(seed, options, {**cluster, "replicas": self._replicas_for_header()})
        operations = self._pinned | {op.invoked: op for filed in self._filed for op in filed.operations}
        events = [*_operation_events(operations.values()), *self._fault_events(), *self._observations()]
        events.sort(key=lambda event: event.time)  # It is stable, so events of the same instant keep their order.
        encoder = msgspec.json.Encoder()
        with path.open("wb") as file:
            file.write(encoder.encode(header) + b"\n")
            for index, event in enumerate(events):
                event.index = index
                file.write(encoder.encode(event) + b"\n")

    def _fault_events(self) -> Iterator[Event]:
        """Yield the steps of the faults. `entry` tells faults apart that overlap on one node."""
        for entry, fault in enumerate(self.faults):
            steps: list[tuple[int | None, EventType, str]] = [(fault.start_ns, "invoke", fault.step)]
            if fault.undo_step:
                steps.append((fault.noticed_ns, "ok", fault.step))
                steps += [(fault.end_ns, "invoke", fault.undo_step), (fault.end_ns, "ok", fault.undo_step)]
            else:
                steps.append((fault.end_ns, "ok", fault.step))
            for time_ns, phase, step in steps:
                if time_ns is not None:
                    event = Event(0, time_ns, NEMESIS, phase, step, node=fault.target, entry=entry)
                    if step == fault.step:
                        event.note = fault.note or None
                        event.links = fault.links
                        event.delay_ms = fault.delay_ms
                    yield event


def _operation_events(operations: Iterable[Operation]) -> Iterator[Event]:
    """Yield the events of the operations in order. Each gets a process that is idle and has had no unknown outcome."""
    ends = [
        (position, operation)
        for operation in operations
        for position in (operation.invoked, operation.completed)
        if position is not None
    ]
    idle = defaultdict[str, list[int]](list)
    numbers = itertools.count(1)
    for position, operation in sorted(ends, key=lambda end: end[0]):
        processes = idle[operation.workload]
        if position == operation.invoked:
            operation.process = processes.pop() if processes else next(numbers)
            event = Event(0, operation.invoked_ns, operation.process, "invoke", operation.f)
            event.value = None if operation.f == GET else operation.value
        else:
            event = Event(0, operation.done_ns, operation.process, operation.type, operation.f, error=operation.error)
            event.value = operation.value if operation.f == GET else None
            event.version = operation.version
            event.held = operation.held
            event.lock = None if operation.lock_reply is NO_LOCK else operation.lock_reply
            if operation.type != "info":
                processes.append(operation.process)
        event.key, event.shard, event.final = operation.key, operation.shard, operation.final
        event.workload = operation.workload
        yield event
