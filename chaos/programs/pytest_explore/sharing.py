"""Share plans among the tests of a suite: which requests get faults, and what other tests have already tried."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.programs.explore.accepted import fault_family
from tenfold.chaos.programs.gating.plan import HOLDS, Plan, PlannedFault
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Layer, Origin
from tenfold.chaos.programs.runtime.selection import Selection
from tenfold.cluster.faults.kinds import Kind

TESTS_PER_FAULT_MAX = 5
"""A fault that had no effect, or whose damage a test may have missed, is tried in this many tests."""
OCCURRENCES_MAX = 3


class Keys(NamedTuple):
    """What a plan has in common with those of other tests, from the coarsest to the finest."""

    site: str
    """The line that sends the request, and its operation. This one is readable."""
    defect: str
    """The site and the family of the fault. Findings that share it are one."""
    fault: str
    """The site and the fault."""
    call: str
    """Also the callers of the site, and the occurrence. A race depends on the rest of its test, too."""


def keys_of(plan: Plan, origin: Origin, test: str) -> Keys:
    """`origin` is that of the request of the plan's last fault."""
    fault = plan[-1]
    shape = fault.point.shape
    place = f"{origin.site.path}:{origin.site.line}" if origin.site else "an unknown line"
    site = f"{shape.operation} ({shape.protocol}) at {place}"
    # One line of a library commits all transactions, which only their tables tell apart.
    request = (site, shape.form, shape.resource if shape.operation == "COMMIT" or not origin.site else "")
    labels = [step.label for step in plan]
    owner = test.partition("[")[0] if not origin.callers or fault.action.kind in HOLDS else ""
    call = (request, labels, owner, origin.callers, min(fault.point.occurrence, OCCURRENCES_MAX))
    defect = site if shape.operation == "EXEC" and origin.site else request  # Its commands vary with its callers.
    return Keys(site, _digest(defect, fault_family(fault)), _digest(request, labels), _digest(call))


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:16]


class Ledger:
    """What the tests have tried, in a file to which all workers of xdist append."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "tried.txt"
        self._counts = Counter[str]()
        self._offset = 0

    def refresh(self) -> None:
        if self._path.exists():
            with self._path.open("rb") as file:
                file.seek(self._offset)
                lines = file.read().rpartition(b"\n")
            self._offset += len(lines[0]) + len(lines[1])
            self._counts.update(lines[0].decode().split())

    def record(self, keys: Keys, *, has_hit: bool, is_conclusive: bool, is_finding: bool) -> None:
        entries = [f"aimed:{_digest(keys.site)}", keys.fault, keys.call]
        entries += [f"hit:{_digest(keys.site)}"] if has_hit else []
        entries += [f"settled:{keys.call}"] if is_conclusive else []
        entries += [f"found:{keys.defect}"] if is_finding else []
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("ab", buffering=0) as file:
            file.write(f"{' '.join(entries)}\n".encode())
        self.refresh()

    def is_covered(self, keys: Keys) -> bool:
        return self._counts[keys.call] >= TESTS_PER_FAULT_MAX or f"settled:{keys.call}" in self._counts

    def priority(self, keys: Keys, rank: int) -> tuple[bool, bool, int]:
        """Return a key that sorts the best plan first, and that never falls as more is recorded.

        Every site gets one fault before any gets a second. A plan that may only repeat a finding comes last.
        """
        counts, site = self._counts, _digest(keys.site)
        is_site_tried = f"hit:{site}" in counts or counts[f"aimed:{site}"] >= TESTS_PER_FAULT_MAX
        repeats = min(counts[keys.fault], TESTS_PER_FAULT_MAX) + counts[keys.call]
        return is_site_tried and f"found:{keys.defect}" in counts, is_site_tried, rank + repeats


@dataclass(frozen=True, kw_only=True)
class CodeUnderTest(Selection):
    """Leaves out the requests with which a test arranges and checks its data."""

    origin_of: Callable[[Request], Origin]
    has_application: bool
    has_writing_helper: bool
    written_protocols: frozenset[str]

    @classmethod
    def of(cls, selection: Selection, clean: Trace, origin_of: Callable[[Request], Origin]) -> CodeUnderTest:
        requests = [request for calls in clean.shapes.values() for request in calls.kept]
        writes = [request for request in requests if request.message.is_write]
        return cls(
            selection.choices,
            origin_of=origin_of,
            has_application=any(origin_of(request).layer is Layer.APPLICATION for request in requests),
            has_writing_helper=any(origin_of(request).layer is Layer.HELPER for request in writes),
            written_protocols=frozenset(request.message.protocol for request in writes),
        )

    def includes(self, fault: PlannedFault, request: Request) -> bool:
        # The data of fixtures stands for old data, which no replica lacks.
        if fault.action.kind == Kind.STALE_READS and request.message.protocol not in self.written_protocols:
            return False
        return super().includes(fault, request) and self._is_under_test(request)

    def _is_under_test(self, request: Request) -> bool:
        layer = self.origin_of(request).layer
        if layer is Layer.TEST:
            return request.message.is_write and not self.has_application and not self.has_writing_helper
        return layer is Layer.APPLICATION or not self.has_application
