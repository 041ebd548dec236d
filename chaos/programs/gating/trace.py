"""The record of one run: its requests, each named by a point, and what the runner did in between.

Memory is bounded. Every call is counted, but a long run keeps only its beginning, the first two calls and the last call
of each shape, and the requests around each fault.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import lru_cache

from tenfold.chaos.programs.gating.call_site import CallSite
from tenfold.chaos.programs.gating.job_queues.in_use import JobQueues
from tenfold.chaos.programs.gating.job_queues.interface import JobQueue
from tenfold.chaos.programs.gating.plan import Action, PlannedFault, Point, Shape
from tenfold.cluster.faults.rule import Rule
from tenfold.proto.gen.fault_pb2 import FaultRule
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest

CALLS_MAX = 5000
EVENTS_MAX = 5000
SHAPES_MAX = 1000
"""Further requests are grouped by their operation alone."""
EVENTS_BEFORE_FAULT = 50
EVENTS_AFTER_FAULT = 500
RESOURCES_PER_SHAPE_MAX = 4
ANY_RESOURCE = "(any)"

UUID = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
LONG_ID = re.compile(rf"{UUID}|(?<![A-Za-z0-9])[0-9a-f]{{8,32}}(?![A-Za-z0-9])")
"""Longer ones are digests, such as that of a script, which are the same in every run."""
WORD_WITH_DIGIT = re.compile(r"(?<![A-Za-z0-9])[A-Za-z]*[0-9][A-Za-z0-9]*")
DATE_AND_TIME = re.compile(r"(\d{4}-\d\d-\d\d)[T ]\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?")
EPOCH_NUMBER = re.compile(r"(?<![\d.])(\d{10})(?:\d{3}){0,3}(?:\.\d+)?(?!\d)")
"""Seconds, milliseconds, microseconds or nanoseconds since 1970."""

Operation = tuple[str, str]
"""A protocol and one of its operations."""


def mask_ids(text: str) -> str:
    """Replace numbers and ids with `*`, so that `order:17` becomes `order:*`."""
    return WORD_WITH_DIGIT.sub("*", LONG_ID.sub("*", text))


class Status(Enum):
    """How far a request got. The values are those of `TracedReply.outcome`, which has a code for an error."""

    PENDING = ""
    OK = "ok"
    DROPPED = "dropped"
    ERROR = None


@dataclass(eq=False, slots=True)
class Request:
    """One attempt of a call, with its outcome once that is known."""

    actor: str
    """The replica or command that sent it, such as `worker.2`."""
    message: TracedRequest
    point: Point
    offered: tuple[Action, ...] = ()
    """The endpoint faults that the real service could answer it with."""
    attempt: int = 1
    number: int = 0
    """The number of its call among those of its actor with this operation, from 1."""
    is_startup: bool = False
    """Whether it was sent before its process was ready."""
    is_handover: bool = False
    """Whether a fault here makes a job queue lose a job, whatever the application does."""
    previous: Shape | None = None
    """The shape of the call before it: that of its actor, or of its connection if the actor is concurrent."""
    may_hold_lease: bool = False
    """Whether its sender had acquired something that expires, such as a lock or a message."""
    call_site: CallSite | None = None
    """Only a runner that can look into the sender sets this."""
    outcome: str = ""
    """For display. Decisions use `status`."""
    result: str = ""
    is_empty: bool = False
    """Whether it is a poll that found no work."""
    is_miss: bool = False
    """Whether it found nothing or changed nothing, as far as its protocol shows that."""
    holdings: tuple[str, ...] = ()
    fault: PlannedFault | None = None
    """The fault that took effect on it."""

    def record_reply(self, reply: TracedReply) -> None:
        assert self.status is Status.PENDING, "a request has one reply"
        self.outcome = reply.outcome
        self.result = reply.summary
        self.is_empty = reply.is_empty
        self.is_miss = reply.is_miss or reply.is_empty
        self.holdings = tuple(reply.holdings)

    @property
    def status(self) -> Status:
        return next((status for status in Status if status.value == self.outcome), Status.ERROR)

    @property
    def changes_data(self) -> bool:
        """Whether such a request may change data."""
        return self.message.is_write or bool(self.holdings)

    @property
    def has_changed_data(self) -> bool:
        """Whether this one did, although its client may not have learned of it."""
        is_applied = self.status is Status.OK
        is_applied |= self.status is Status.ERROR and self.fault is not None and self.fault.action.applied
        return self.changes_data and is_applied and not self.is_miss

    @property
    def is_refused(self) -> bool:
        """Whether the service itself declined a write, as it does for a false condition or a duplicate key."""
        is_rejected = self.status is Status.ERROR and self.fault is None
        return self.message.is_write and not self.is_empty and (self.is_miss or is_rejected)

    @property
    def is_delivery(self) -> bool:
        """Whether the server chose what its sender now holds, as it does for the messages of a queue."""
        return bool(self.holdings) and not self.message.keys

    @property
    def connection(self) -> tuple[str, str, int]:
        return self.actor, self.message.client, self.message.pid

    @property
    def text(self) -> str:
        """Its summary without the name of its operation."""
        return self.message.summary.removeprefix(self.message.operation).strip()

    def rule_for(self, action: Action) -> Rule:
        """Return the rule of one of the `offered` faults."""
        return _parse_rule(self.message.faults[self.offered.index(action)].SerializeToString())

    def conflicts_with(self, other: Request) -> bool:
        """Return whether the order of two requests may matter. Unknown resources or keys overlap with all others."""
        ours, theirs = self.message, other.message
        if ours.protocol != theirs.protocol or not (ours.is_write or theirs.is_write):
            return False
        return _may_overlap(ours.resources, theirs.resources) and _may_overlap(ours.keys, theirs.keys)


@lru_cache(maxsize=SHAPES_MAX)
def _parse_rule(encoded: bytes) -> Rule:
    """Validating a rule is slow, and thousands of requests offer the same ones."""
    return Rule.from_message(FaultRule.FromString(encoded))


def _may_overlap(ours: Collection[str], theirs: Collection[str]) -> bool:
    return not ours or not theirs or not set(ours).isdisjoint(theirs)


class IncidentKind(Enum):
    HOLD = auto()
    EXPIRY = auto()
    DEATH = auto()
    RESTART = auto()


@dataclass(eq=False, frozen=True, slots=True)
class Incident:
    """Something that happened to an actor between requests. `text` follows its name, as in "is killed"."""

    actor: str
    kind: IncidentKind
    text: str
    request: Request | None = None
    """The request that is held from here on, if this is the start of a hold."""


Event = Request | Incident


@dataclass
class ShapeCalls:
    """The calls of one shape. `kept` has their first attempts in order, and may have a gap before its last one."""

    count: int = 0
    kept: list[Request] = field(default_factory=list)


class Trace:
    """What happened in one run. The shapes of the `generic` operations leave out the resource."""

    def __init__(self, generic: Collection[Operation] = (), job_queues: Collection[JobQueue] = ()) -> None:
        self.events: list[Event] = []
        """In the order in which they took effect, without housekeeping and empty polls."""
        self.shapes: dict[Shape, ShapeCalls] = {}
        self.request_count = 0
        self.actors: dict[str, str] = {}
        """The process of each actor that has sent a request."""
        self.concurrent_actors: set[str] = set()
        """The actors with several threads, subprocesses, tasks or requests in flight."""
        self.hits: dict[PlannedFault, Request] = {}
        """The request on which each fault took effect."""
        self.reached: set[PlannedFault] = set()
        """The faults whose point came. One that is not in `hits` had no effect, like a stale read of unchanged data."""
        self.retries: dict[PlannedFault, list[Request]] = {}
        """The later attempts of each call that a fault hit."""
        self.absorbed: set[PlannedFault] = set()
        """The faults that changed nothing, and whose call succeeded at its next attempt."""
        self.job_queues = JobQueues(job_queues)
        self.heartbeats: set[Shape] = set()
        """The writes that the program was found to repeat for ever."""
        self.polled_keys: set[str] = set()
        """What the program kept asking for at the end."""
        self.late_writes: Counter[Shape] = Counter()
        """The writes that came after the runner had begun to check the data. They are neither calls nor events."""
        self.longest_pause_s = 0.0
        """The longest time in which the program made no progress, and after which it did."""
        self._generic = generic
        self._kept_count = 0
        self._latest_calls: dict[object, Request] = {}  # by actor and by connection
        self._calls_by_operation: Counter[tuple[str, str, str]] = Counter()
        self._events_max = EVENTS_MAX
        self._skipped: deque[Event] = deque(maxlen=EVENTS_BEFORE_FAULT)

    @property
    def call_count(self) -> int:
        return sum(calls.count for calls in self.shapes.values())

    @property
    def is_concurrent(self) -> bool:
        return len(self.actors) > 1 or bool(self.concurrent_actors)

    def shape_of(self, process: str, message: TracedRequest) -> Shape:
        if (message.protocol, message.operation) in self._generic:
            resource = ANY_RESOURCE
        else:
            resource = " ".join(sorted({mask_ids(name) for name in message.resources})[:RESOURCES_PER_SHAPE_MAX])
        form = LONG_ID.sub("*", message.shape.removeprefix(message.operation).strip())
        shape = Shape(process, message.protocol, message.operation, resource, form)
        if shape not in self.shapes and len(self.shapes) >= SHAPES_MAX:
            return Shape(process, message.protocol, message.operation)
        return shape

    def count_of(self, shape: Shape) -> int:
        return self.shapes[shape].count if shape in self.shapes else 0

    def next_point(self, shape: Shape) -> Point:
        return Point(shape, self.count_of(shape) + 1)

    def add_call(self, request: Request) -> None:
        """Count the first attempt of a call, and give it the next point of its shape."""
        request.point = self.next_point(request.point.shape)
        calls = self.shapes.setdefault(request.point.shape, ShapeCalls())
        calls.count += 1
        self._calls_by_operation[request.actor, request.message.protocol, request.message.operation] += 1
        request.number = self._calls_by_operation[request.actor, request.message.protocol, request.message.operation]
        self._note_previous(request)
        if self._kept_count >= CALLS_MAX and len(calls.kept) > 2:
            calls.kept[-1] = request
        else:
            calls.kept.append(request)
            self._kept_count += 1

    def _note_previous(self, request: Request) -> None:
        latest = self._latest_calls.get(
            request.connection if request.actor in self.concurrent_actors else request.actor
        )
        if latest is not None:
            request.previous = latest.previous if latest.is_empty else latest.point.shape
        if len(self._latest_calls) > CALLS_MAX:  # The program opens a connection for each request.
            self._latest_calls.clear()
        self._latest_calls[request.actor] = self._latest_calls[request.connection] = request

    def withdraw_call(self, request: Request) -> None:
        """Stop counting a call that turned out to be an empty poll, unless its shape has had another since."""
        calls = self.shapes.get(request.point.shape)
        if calls is not None and calls.kept and calls.kept[-1] is request:
            calls.kept.pop()
            calls.count -= 1
            self._calls_by_operation[request.actor, request.message.protocol, request.message.operation] -= 1
            self._kept_count -= 1

    def add_event(self, event: Event) -> None:
        if isinstance(event, Incident) or event.fault is not None:
            self.events += self._skipped
            self._skipped.clear()
            self._events_max = max(self._events_max, len(self.events) + EVENTS_AFTER_FAULT)
        if len(self.events) < self._events_max:
            self.events.append(event)
        else:
            self._skipped.append(event)

    def request_at(self, point: Point) -> Request | None:
        kept = self.shapes[point.shape].kept if point.shape in self.shapes else []
        return next((request for request in kept if request.point == point), None)

    @property
    def requests(self) -> list[Request]:
        """The kept requests in the order in which they took effect."""
        return [event for event in self.events if isinstance(event, Request)]

    def incidents(self, kind: IncidentKind) -> list[Incident]:
        return [event for event in self.events if isinstance(event, Incident) and event.kind is kind]

    def attempts(self, fault: PlannedFault) -> list[Request]:
        """Return the request that a fault hit, and its retries."""
        return [self.hits[fault], *self.retries.get(fault, ())]

    def requests_before(self, last: Event) -> list[Request]:
        """Return the kept requests that took effect before an event."""
        end = self.events.index(last) if last in self.events else 0
        return [event for event in self.events[:end] if isinstance(event, Request)]

    def requests_after(self, first: Event) -> list[Request]:
        """Return the kept requests that took effect after an event."""
        start = self.events.index(first) + 1 if first in self.events else len(self.events)
        return [event for event in self.events[start:] if isinstance(event, Request)]

    def arrival_of(self, request: Request) -> Event:
        """Return the start of a request's hold, or the request itself if it was not held."""
        return next((hold for hold in self.incidents(IncidentKind.HOLD) if hold.request is request), request)

    def requests_overtaking(self, held: Request) -> list[Request]:
        """Return the kept requests that took effect while `held` was held."""
        later = self.requests_after(self.arrival_of(held))
        return later[: later.index(held)] if held in later else []
