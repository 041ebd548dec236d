"""The record of one run: its requests, each named by a point, and what the runner did in between.

Memory is bounded. Every call is counted, but a long run keeps only its beginning, the first two calls and the last call
of each shape, and the requests around each fault.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Collection
from dataclasses import dataclass, field
from functools import lru_cache

from tenfold.chaos.gating.call_site import CallSite
from tenfold.chaos.gating.plan import Action, PlannedFault, Point, Shape
from tenfold.cluster.faults.rule import Rule
from tenfold.proto.gen.fault_pb2 import FaultRule
from tenfold.proto.gen.trace_pb2 import TracedRequest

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

Operation = tuple[str, str]
"""A protocol and one of its operations."""


def mask_ids(text: str) -> str:
    """Replace numbers and ids with `*`, so that `order:17` becomes `order:*`."""
    return WORD_WITH_DIGIT.sub("*", LONG_ID.sub("*", text))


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
    may_hold_lease: bool = False
    """Whether its sender had acquired something that expires, such as a lock or a message."""
    call_site: CallSite | None = None
    """Only a runner that can look into the sender sets this."""
    outcome: str = ""
    """"ok", "dropped" or an error code. It is empty until the request has run."""
    result: str = ""
    is_empty: bool = False
    holdings: tuple[str, ...] = ()
    fault: PlannedFault | None = None
    """The fault that took effect on it."""

    @property
    def changes_data(self) -> bool:
        return self.message.is_write or bool(self.holdings)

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


@dataclass(eq=False, frozen=True, slots=True)
class Incident:
    """Something that happened to an actor between requests. `text` follows its name, as in "is killed"."""

    actor: str
    text: str
    request: Request | None = None
    """The request that is held from here on, if this is the start of a hold."""
    is_death: bool = False


Event = Request | Incident


@dataclass
class ShapeCalls:
    """The calls of one shape. `kept` has their first attempts in order, and may have a gap before its last one."""

    count: int = 0
    kept: list[Request] = field(default_factory=list)


class Trace:
    """What happened in one run. The shapes of the `generic` operations leave out the resource."""

    def __init__(self, generic: Collection[Operation] = ()) -> None:
        self.events: list[Event] = []
        """In the order in which they took effect, without housekeeping and empty polls."""
        self.shapes: dict[Shape, ShapeCalls] = {}
        self.request_count = 0
        self.actors: dict[str, str] = {}
        """The process of each actor that has sent a request."""
        self.concurrent_actors: set[str] = set()
        """The actors with several threads, subprocesses or requests in flight."""
        self.hits: dict[PlannedFault, Request] = {}
        """The request on which each fault took effect."""
        self.reached: set[PlannedFault] = set()
        """The faults whose point came. One that is not in `hits` had no effect, like a stale read of unchanged data."""
        self.retries: dict[PlannedFault, list[Request]] = {}
        """The later attempts of each call that a fault hit."""
        self.longest_pause_s = 0.0
        """The longest time in which the program made no progress, and after which it did."""
        self._generic = generic
        self._kept_count = 0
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
        if self._kept_count >= CALLS_MAX and len(calls.kept) > 2:
            calls.kept[-1] = request
        else:
            calls.kept.append(request)
            self._kept_count += 1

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

    def requests_after(self, first: Event) -> list[Request]:
        """Return the kept requests that took effect after an event."""
        start = self.events.index(first) + 1 if first in self.events else len(self.events)
        return [event for event in self.events[start:] if isinstance(event, Request)]

    def requests_overtaking(self, held: Request) -> list[Request]:
        """Return the kept requests that took effect while `held` was held."""
        start = next((event for event in self.events if isinstance(event, Incident) and event.request is held), held)
        later = self.requests_after(start)
        return later[: later.index(held)] if held in later else []
