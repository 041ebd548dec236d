"""Checks the replies of one sequence against a specification.

The manual often allows several outcomes, and a reply need not show which has happened. The checker therefore keeps
every *world* that explains the replies so far, as etcd's non-deterministic model does. A reply that no world allows
is a difference.
"""

import dataclasses
import pickle
from annotationlib import Format, get_annotations
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from enum import Enum
from typing import Any, NamedTuple

from tenfold.chaos.selftest.sequences.replies import (
    WRONG,
    Incomparable,
    fields_of,
    is_wrong,
    locate_difference,
    to_json,
)
from tenfold.chaos.selftest.specification import Call, Forbidden, Refused, Specification, nearest
from tenfold.client.lock.held import Held
from tenfold.cluster.errors import TenfoldError

WORLDS_MAX = 200
ALTERNATIVES_MAX = 2000
"""Of one call. The checker runs on the clients' event loop."""


class Request(NamedTuple):
    """A method of a specification, with plain arguments."""

    name: str
    positional: Sequence[Any]
    keywords: Mapping[str, Any]


class World(NamedTuple):
    state: bytes
    """The pickled specification."""
    pending: tuple[int, ...] = ()
    """The numbers of the writes with an unknown outcome that have not taken effect yet."""


class Difference(Exception):
    """No world allows a reply. `allowed` is the most similar reply that one does allow."""

    def __init__(self, allowed: object, actual: Any) -> None:
        super().__init__(allowed, actual)
        self.allowed = to_json(allowed, {})
        self.actual = actual if is_wrong(actual) else to_json(actual, {})  # A long reason must not become a digest.


class Conformance:
    """The possible states of one sequence's objects."""

    def __init__(self, specification: Specification) -> None:
        self._worlds = [World(pickle.dumps(specification))]
        self._unknown: list[tuple[Request, float]] = []

    def add_unknown(self, request: Request, start_s: float) -> None:
        """Note a write that may take effect before any later call, or never."""
        self._worlds = [World(state, (*pending, len(self._unknown))) for state, pending in self._worlds]
        self._unknown.append((request, start_s))

    def check(self, request: Request, call: Call) -> None:
        """Keep the worlds that allow `call.reply`. Raises Difference if none does, and Incomparable for too many."""
        worlds: dict[World, None] = {}
        differences = []
        for world in self._with_late_writes(call):
            for state, outcome in _alternatives(world.state, request, call):
                if isinstance(outcome, Forbidden):
                    differences.append(Difference(call.reply, {WRONG: str(outcome)}))
                elif (allowed := nearest(outcome, call.reply)) != call.reply:
                    differences.append(Difference(allowed, call.reply))
                else:
                    worlds[World(pickle.dumps(state), world.pending)] = None
        if not worlds:
            raise max(differences, key=lambda one: len(locate_difference(one.allowed, one.actual) or ()))
        self._worlds = _limited(list(worlds))

    def _with_late_writes(self, call: Call) -> list[World]:
        worlds = list(self._worlds)
        for world in worlds:  # The loop also reaches those that it adds.
            for number in world.pending:
                request, start_s = self._unknown[number]
                others = tuple(other for other in world.pending if other != number)
                late = dataclasses.replace(call, start_s=start_s, reply=None)
                for state, _ in _alternatives(world.state, request, late):
                    if (successor := World(pickle.dumps(state), others)) not in worlds:
                        worlds.append(successor)
            _limited(worlds)
        return worlds


def _limited(worlds: list[World]) -> list[World]:
    if len(worlds) > WORLDS_MAX:
        raise Incomparable(f"the replies leave more than {WORLDS_MAX} states possible")
    return worlds


def _alternatives(pickled: bytes, request: Request, template: Call) -> Iterator[tuple[Specification, object]]:
    """Run a method once for each combination of its choices, and yield the new state with the allowed reply."""
    choices: list[int] = []
    for _ in range(ALTERNATIVES_MAX):
        state = pickle.loads(pickled)
        call = dataclasses.replace(template, choices=choices, widths=[], _timers={})
        try:
            outcome = getattr(state, request.name)(call, *request.positional, **request.keywords)
        except Refused as refusal:
            outcome = refusal.reply
        except Forbidden as problem:
            outcome = problem
        yield state, outcome
        while choices and choices[-1] + 1 == call.widths[len(choices) - 1]:
            choices.pop()
        if not choices:
            return
        choices[-1] += 1
    raise Incomparable(f"{request.name} has more than {ALTERNATIVES_MAX} possible outcomes")


def to_plain(value: Any) -> Any:
    """Return an argument or a reply as dictionaries and lists. A record names its class in the field `type`.

    A date becomes a Unix time. A held lock becomes the name and the token of each of its locks, in one list.
    """
    if isinstance(value, datetime):
        return value.timestamp()
    if isinstance(value, Held):
        return [part for fence in value.tokens.items() for part in fence]
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, TenfoldError):
        results = {"results": to_plain(value.results)} if value.results else {}
        return {**to_plain(value.details), "error": value.code.name, "type": type(value).__name__, **results}
    if isinstance(value, Mapping):
        return {name: to_plain(part) for name, part in value.items()}
    if (fields := fields_of(value)) is not None:
        names = get_annotations(type(value), format=Format.FORWARDREF) if isinstance(value, tuple) else ()
        added = {name: getattr(value, name) for name in names}  # A named tuple may have further attributes.
        return {"type": type(value).__name__, **to_plain({**fields, **added})}
    is_list = isinstance(value, Sequence) and not isinstance(value, str | bytes)
    return list(map(to_plain, value)) if is_list else value
