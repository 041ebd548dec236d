"""Keeps a guarantee from reading `held` beside a violation that may break its promise too.

Promises overlap. A message that vanishes on its way to a dead-letter queue breaks `durable` and `moved-once`, but only
the check that met it reports it, and that check cannot tell where the message was lost. The other guarantee has passed
its own trials, which no longer proves its promise. It becomes `undecided`, and refers to the violation.
"""

from collections.abc import Sequence

import msgspec

from tenfold.chaos.selftest.checkers.guarantees import Assessment, GuaranteeResult
from tenfold.chaos.selftest.service import CORE_SERVICES, load_service, service_of

OF_WHOLE_SERVICE = frozenset({"conforms", "fault-transparent", "long-calls"})
"""These compare the results of any calls, so they overlap with every promise that a client can observe."""
WITHDRAWN = "its own checks passed, but"
"""The evidence of a withdrawn row begins with this."""


def withdraw_overlapping(rows: Sequence[Assessment]) -> list[Assessment]:
    """Return the rows, of which those are undecided that held and overlap with a violated one."""
    violated = [row.name for row in rows if row.result is GuaranteeResult.VIOLATED]

    def reassess(row: Assessment) -> Assessment:
        other = next((name for name in violated if _overlap(name, row.name)), None)
        if other is None or row.result is not GuaranteeResult.HELD:
            return row
        evidence = f"{WITHDRAWN} the violation of {other} may break it too"
        return msgspec.structs.replace(row, result=GuaranteeResult.UNDECIDED, evidence=evidence)

    return list(map(reassess, rows))


def _overlap(first_name: str, second_name: str) -> bool:
    (service, first), (other_service, second) = _split(first_name), _split(second_name)
    if service != other_service:
        return False
    core = load_service(service) if service in CORE_SERVICES else None
    if core and {first, second} & OF_WHOLE_SERVICE:
        return {first, second}.isdisjoint(core.unobservable)
    overlaps = core.overlaps if core else {"durable": "linearizable"}
    return first == second or second in overlaps.get(first, "").split() or first in overlaps.get(second, "").split()


def _split(name: str) -> tuple[str, str]:
    """Return the service and the short name of a guarantee."""
    workload, _, short_name = name.partition("-")
    return service_of(workload) or workload, short_name
