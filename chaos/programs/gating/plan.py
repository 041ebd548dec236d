"""A plan: the faults of one run, each at an exact point among the program's requests."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from tenfold.cluster.faults.kinds import Kind
from tenfold.proto.gen.fault_pb2 import FaultRule


class Shape(NamedTuple):
    """What the requests of one process have in common if they differ only in their values."""

    process: str
    protocol: str = ""
    operation: str = ""
    resource: str = ""
    """The resources, with `*` in place of numbers and ids."""
    form: str = ""
    """The arguments without their values, such as an update expression."""


class Point(NamedTuple):
    """Names a call in a way that holds from run to run. Retries, empty polls and other processes do not shift it."""

    shape: Shape
    occurrence: int = 1
    """The number of the call among those of its shape, from 1, over all replicas and restarts of the process."""


class GateFault(StrEnum):
    """The faults that the runner produces itself, by holding or dropping a request."""

    LOSE_REQUEST = "lose-request"
    CRASH_BEFORE = "crash-before"
    CRASH_AFTER = "crash-after"
    RACE = "race"
    STALL = "stall"
    LATE_START = "late-start"
    """Holds the first request of a replica, which the point's shape names, so that the others go first."""


CRASHES = (GateFault.CRASH_BEFORE, GateFault.CRASH_AFTER)
HOLDS = (GateFault.RACE, GateFault.STALL, GateFault.LATE_START)


class Action(NamedTuple):
    """An endpoint fault or a `GateFault`, with the parameters that tell its variants apart."""

    kind: str
    code: str = ""
    applied: bool = False
    mode: str = ""

    @classmethod
    def of(cls, rule: FaultRule) -> Action:
        return cls(rule.kind, rule.code, rule.applied, rule.mode)

    @property
    def hides_success(self) -> bool:
        """Whether the request takes effect although its client sees a failure."""
        return self.applied or self.kind in (Kind.LOSE_REPLY, Kind.CUT_REPLY)

    def __str__(self) -> str:
        return " ".join(filter(None, (self.kind, self.mode, self.code, "applied" if self.applied else "")))


@dataclass(frozen=True)
class PlannedFault:
    """What happens to the first attempt of one call."""

    point: Point
    action: Action
    fails_retries: bool = False
    """Whether the later attempts fail too, without taking effect."""
    order: tuple[Point, ...] = field(default=(), compare=False)
    """For a race that is to repeat, the conflicting calls in the order in which they must take effect."""

    @property
    def label(self) -> str:
        return f"{self.action}, all retries" if self.fails_retries else str(self.action)


Plan = tuple[PlannedFault, ...]
"""A run with the empty plan is a clean run."""
