"""Choose the requests of a test that get faults: those of the code under test, and not those that arrange or check.

The sender of each request is in one of three layers: the application, a helper function in a file of tests, or the test
function itself. The first of these that a test has is taken for the code under test:

    def test_deposit(db):
        db.set("balance", 0)            # the test function's own: spared
        wallet.deposit(db, 10)          # the application's: gets faults
        assert read_balance(db) == 10   # a helper's: spared

Without the second line, the helper's requests would get faults. The test function's own writes get them only if the
test calls no application, and no helper writes. Its own reads never do, since they are its checks.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tenfold.chaos.programs.gating.plan import PlannedFault
from tenfold.chaos.programs.gating.trace import Request, Trace
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Layer, Origin
from tenfold.chaos.programs.runtime.selection import Selection
from tenfold.cluster.faults.kinds import Kind


@dataclass(frozen=True, kw_only=True)
class CodeUnderTest(Selection):
    """The user's selection of faults, narrowed to the requests of the code that one test tests."""

    origin_of: Callable[[Request], Origin]
    has_application: bool
    has_writing_helper: bool
    written_protocols: frozenset[str]
    allows_request_races: bool = True
    """False if something keeps the test's HTTP requests from overlapping. See `race_obstacles.py`."""

    @classmethod
    def of(cls, selection: Selection, clean: Trace, origin_of: Callable[[Request], Origin]) -> CodeUnderTest:
        """`clean` is the trace of a run of the test without faults."""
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
        if fault.pairing is not None:  # All that an HTTP request sends is under test, wherever its code is.
            return self.allows_request_races and super().includes(fault, request)
        # The data of fixtures stands for old data, which no replica lacks.
        reads_only_fixtures = request.message.protocol not in self.written_protocols
        if fault.action.kind == Kind.STALE_READS and reads_only_fixtures:
            return False
        return super().includes(fault, request) and self._is_under_test(request)

    def _is_under_test(self, request: Request) -> bool:
        layer = self.origin_of(request).layer
        if layer is Layer.APPLICATION:
            return True
        if self.has_application:
            return False
        if layer is Layer.HELPER:
            return True
        return request.message.is_write and not self.has_writing_helper
