"""Let one run carry several faults, as long as a retry absorbs each of them.

A fault is absorbed if its request changed nothing, and the client's next step was to send it again, with success. The
services are then in the state of a run without that fault.
"""

from __future__ import annotations

from tenfold.chaos.programs.gating.plan import GateFault, PlannedFault
from tenfold.chaos.programs.gating.trace import Request
from tenfold.cluster.faults.kinds import Kind

REJECTIONS = (Kind.ERROR, Kind.THROTTLE, GateFault.LOSE_REQUEST)
DELAY_S_MAX = 2.0
"""The back-off of a chain adds up. Much more than this could outlast a short lease, which no single fault would."""


def can_be_absorbed(fault: PlannedFault, request: Request) -> bool:
    """Return whether a fault leaves no trace in the service. A failed statement aborts its whole transaction."""
    if fault.fails_retries or request.message.in_transaction:
        return False
    if fault.action.hides_success:
        return not request.changes_data and not request.message.may_block
    return fault.action.kind in REJECTIONS


class Chain:
    """Follows the faults of a run, and says whether the next one may be injected."""

    def __init__(self) -> None:
        self._is_broken = False
        self._delay_s = 0.0
        self._open: tuple[PlannedFault, Request, float] | None = None  # the fault that awaits its retry, and since when

    @property
    def allows_fault(self) -> bool:
        return not self._is_broken and self._open is None and self._delay_s < DELAY_S_MAX

    def note_fault(self, fault: PlannedFault, request: Request, now_s: float) -> None:
        self._is_broken |= self._open is not None or not can_be_absorbed(fault, request)
        self._open = fault, request, now_s

    def note_no_effect(self) -> None:
        self._open = None

    def note_call(self, request: Request) -> None:
        """Record the first attempt of a call. Only a call id tells a retry apart once other calls lie in between."""
        if self._open is not None:
            hit = self._open[1]
            self._is_broken |= request.actor == hit.actor and not hit.message.call_id

    def note_retry(self, fault: PlannedFault, now_s: float) -> bool:
        """Record that the service has answered the retry of a call, and return whether that absorbed the fault."""
        if self._is_broken or self._open is None or self._open[0] != fault:
            return False
        self._delay_s += now_s - self._open[2]
        self._open = None
        return True

    def note_expiry(self) -> None:
        self._is_broken = True
