"""The vocabulary of specifications, which say what replies the manual allows.

A *specification* is a class whose attributes are the state of a service. It has a method for each public call, with the
same parameters after a `Call`. The method changes the state, and returns the allowed reply or raises `Refused`.
Arguments and replies are plain data, in which a record is a dictionary. The model is etcd's `tests/robustness/model`.

The manual leaves some things open, and each has its word:

| what is open                         | how a specification says it                                  |
|--------------------------------------|--------------------------------------------------------------|
| a version, token, receipt or offset  | `Chosen`, which keeps the first value that a reply shows     |
| a part of a reply                    | `ANY`, `Between`, `OneOf` or `Fields`                        |
| which of a few things has happened   | `call.either`                                                |
| which of many things has happened    | it reads `call.reply`, and states the rules with `require`   |
| when a timer fires                   | `call.start_timer` and `call.has_fired`                      |
| whether a failed write took effect   | it lists the call in `atomic`                                |

`sequences/conformance.py` tries every alternative, and keeps each state that explains the replies so far.
"""

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

MARGIN_S = 1.0
MARGIN_SHARE = 0.01
"""A timer may be late by `MARGIN_S`, this share of its duration, and the time in which its shard had no leader."""
ROUNDING_S = 0.005
"""The nodes count in milliseconds."""


class Specification:
    """The state of one sequence's objects. It must be picklable, because alternatives run on copies."""

    atomic: ClassVar[Collection[str]] = ()
    """The writes that take effect at one instant. After an unknown outcome, that may be at any later time, or never."""


class Refused(Exception):
    """The allowed reply is the error with this code and these details. Earlier changes of the state are kept."""

    def __init__(self, code: str, **details: object) -> None:
        super().__init__(code)
        self.reply = Fields(error=code, **details)


class Forbidden(Exception):
    """The actual reply breaks the rule that the message states."""


def require(holds: object, problem: str) -> None:
    if not holds:
        raise Forbidden(problem)


class Pattern:
    """A part of an allowed reply that stands for several values. The base class allows any."""

    def nearest(self, actual: Any) -> object:
        """Return `actual` if it is allowed, and otherwise what is allowed instead."""
        return actual


ANY = Pattern()


@dataclass
class Between(Pattern):
    lowest: float
    highest: float = math.inf

    def nearest(self, actual: Any) -> object:
        is_allowed = isinstance(actual, int | float) and self.lowest <= actual <= self.highest
        return actual if is_allowed else f"from {round(self.lowest, 3)} to {round(self.highest, 3)}"


class OneOf(Pattern):
    def __init__(self, *alternatives: object) -> None:
        self.alternatives = alternatives

    def nearest(self, actual: Any) -> object:
        allowed = [nearest(alternative, actual) for alternative in self.alternatives]
        return actual if actual in allowed else {"one of": allowed}


class Fields(Pattern):
    """A record with these fields, and any others. A plain dictionary allows no others."""

    def __init__(self, **fields: object) -> None:
        self.fields = fields

    def nearest(self, actual: Any) -> object:
        is_same_kind = isinstance(actual, dict) and (actual.get("error") is None) == (self.fields.get("error") is None)
        return actual | nearest(self.fields, actual) if is_same_kind else nearest(self.fields, None)


@dataclass
class Chosen(Pattern):
    """A value that the node chooses. The state may hold it before any reply has shown it."""

    above: int | None = None
    unlike: Collection[object] = ()
    value: Any = None

    def allows(self, value: Any) -> bool:
        if self.value is not None:
            return bool(value == self.value)
        is_high_enough = self.above is None or (isinstance(value, int) and value > self.above)
        return value is not None and is_high_enough and value not in self.unlike

    def nearest(self, actual: Any) -> object:
        if self.allows(actual):
            self.value = actual
        if self.value is not None:
            return self.value
        return "a new value" if self.above is None else f"above {self.above}"


def nearest(allowed: Any, actual: Any) -> Any:
    """Return the allowed reply that is most like `actual`. The two are equal if `actual` is allowed."""
    if isinstance(allowed, Pattern):
        return allowed.nearest(actual)
    if isinstance(allowed, dict):
        fields = actual if isinstance(actual, dict) else {}
        return {name: nearest(part, fields.get(name)) for name, part in allowed.items()}
    if isinstance(allowed, list | tuple):
        items = iter(actual if isinstance(actual, list) else ())
        return [nearest(part, next(items, None)) for part in allowed]
    return actual if actual == allowed else allowed  # A report must not show 0 and 0.0 as the difference.


@dataclass
class Timer:
    """A timer that began at some instant of a call, which lasted from `start_s` to `end_s`."""

    seconds: float
    start_s: float
    end_s: float
    has_fired: bool = False


@dataclass
class Call:
    """What is known about one call beside its arguments. It took effect at some instant from `start_s` to `end_s`."""

    start_s: float
    end_s: float
    reply: Any = None
    """The actual reply. An error is a dictionary with the field `error`. A call in `atomic` must not read it."""
    led_s: Callable[[float, float], float] = lambda since_s, until_s: until_s - since_s
    """Returns for how long between two times the shards certainly had leaders."""
    clock_ratio: float = 1.0
    """The lowest possible speed of one clock relative to another."""
    has_kept_leaders: Callable[[float, float], bool] = lambda since_s, until_s: False
    """Returns whether the shards certainly kept their leaders between two times. That is known a second later."""
    choices: list[int] = field(default_factory=list)
    """The alternatives to take. Beyond them, `either` takes the first."""
    widths: list[int] = field(default_factory=list)
    """How many alternatives each `either` has had."""
    _timers: dict[float, Timer] = field(default_factory=dict)

    def either[T](self, alternatives: Sequence[T]) -> T:
        """Return one of the alternatives. The method is run again for each of the others."""
        if len(self.choices) == len(self.widths):
            self.choices.append(0)
        self.widths.append(len(alternatives))
        return alternatives[self.choices[len(self.widths) - 1]]

    def may(self) -> bool:
        return self.either((False, True))

    def start_timer(self, seconds: float) -> Timer:
        """Return a timer that begins in this call. Those of one call and one duration fire together."""
        return self._timers.setdefault(seconds, Timer(seconds, self.start_s, self.end_s))

    def time_left(self, timer: Timer) -> Between:
        """Return the seconds that a timer may have left. They are negative once it is due."""
        longest_s = (self.end_s - timer.start_s) / self.clock_ratio
        shortest_s = self.led_s(timer.end_s, self.start_s) * self.clock_ratio - MARGIN_S - MARGIN_SHARE * timer.seconds
        return Between(timer.seconds - longest_s - ROUNDING_S, timer.seconds - max(0, shortest_s) + ROUNDING_S)

    def may_be_due(self, timer: Timer) -> bool:
        return self.time_left(timer).lowest <= 0

    def is_overdue(self, timer: Timer) -> bool:
        return self.time_left(timer).highest < 0

    def has_fired(self, timer: Timer | None) -> bool:
        """Return whether a timer has fired. None never fires, and one that has fired stays so."""
        if timer is not None and not timer.has_fired and self.may_be_due(timer):
            timer.has_fired = self.is_overdue(timer) or self.may()
        return timer is not None and timer.has_fired
