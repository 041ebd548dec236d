"""Choose the requests of a test that get faults: those of the code under test that no other test has covered."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from tenfold.chaos.gating.plan import HOLDS, PlannedFault
from tenfold.chaos.gating.trace import Request, Trace
from tenfold.chaos.pytest_explore.messages import Layer, Origin
from tenfold.chaos.user_test.selection import Selection

TESTS_PER_FAULT_MAX = 5
"""A fault that had no effect, or whose damage went unnoticed, is tried in this many tests."""
OCCURRENCES_MAX = 3


class Ledger:
    """The faults that tests have tried, in a file to which all workers of xdist append."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "tried.txt"
        self._tries = Counter(self._path.read_text().split() if self._path.exists() else ())

    def __contains__(self, key: str) -> bool:
        return key in self._tries

    def is_covered(self, key: str) -> bool:
        return self._tries[key] >= TESTS_PER_FAULT_MAX or f"{key}!" in self._tries

    def record(self, is_conclusive: Mapping[str, bool]) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("ab", buffering=0) as file:
            file.write("".join(f"{key}!\n" if final else f"{key}\n" for key, final in is_conclusive.items()).encode())


def fault_key(fault: PlannedFault, origin: Origin, test: str) -> str:
    """Return what is equal for one fault at one call site in all tests. A race depends on the rest of its test."""
    shape = fault.point.shape
    owner = test.partition("[")[0] if not origin.callers or fault.action.kind in HOLDS else ""
    occurrence = min(fault.point.occurrence, OCCURRENCES_MAX)
    parts = (owner, origin.callers, shape.protocol, shape.operation, shape.form, fault.label, occurrence)
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


def code_under_test(clean: Trace, origin_of: Callable[[Request], Origin]) -> Callable[[Request], bool]:
    """Return a predicate that is false for the requests with which a test arranges and checks its data."""
    requests = [request for calls in clean.shapes.values() for request in calls.kept]
    has_application = any(origin_of(request).layer is Layer.APPLICATION for request in requests)
    has_helper = any(origin_of(request).layer is Layer.HELPER and request.message.is_write for request in requests)

    def is_under_test(request: Request) -> bool:
        layer = origin_of(request).layer
        if layer is Layer.TEST:
            return request.message.is_write and not has_application and not has_helper
        return layer is Layer.APPLICATION or not has_application

    return is_under_test


@dataclass(frozen=True, kw_only=True)
class NarrowedSelection(Selection):
    is_wanted: Callable[[PlannedFault, Request], bool]

    def includes(self, fault: PlannedFault, request: Request) -> bool:
        return super().includes(fault, request) and self.is_wanted(fault, request)
