"""A plan that the search may run, with its place in the order."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from enum import IntEnum

from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.gating.trace import Request

DIGEST_DIGITS = 16


class Round(IntEnum):
    FIRST = 1
    """The first call of each class."""
    SECOND = 2
    """The second and the last call."""
    REST = 3
    """All other calls, which only `--thorough` runs."""


@dataclass(eq=False)
class Candidate:
    plan: Plan
    class_id: str
    """Equal for one fault at calls that have the same shape and context, and so probably run the same code."""
    round: Round
    rank: int
    """Within a round, lower ranks run first."""
    request: Request | None = None
    """The call at the point of the last fault, from the run that suggested the plan."""
    is_speculative: bool = False
    """Whether it is a hold without a known rival, so that the process may well have nothing to run meanwhile."""
    priority: tuple[float, ...] = ()
    """The sort key that the agenda has given it."""

    @property
    def plan_id(self) -> str:
        """Names the plan in every search of the same program."""
        return digest([(tuple(fault.point.shape), fault.point.occurrence, fault.label) for fault in self.plan])


def digest(value: object) -> str:
    """Return a short hash of a value whose `repr` is the same in every process."""
    return hashlib.sha256(repr(value).encode()).hexdigest()[:DIGEST_DIGITS]
