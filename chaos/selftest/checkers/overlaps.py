"""Keeps a guarantee from reading `held` beside a violation that may break its promise too.

Promises overlap. A message that vanishes on its way to a dead-letter queue breaks `durable` and `moved-once`, but only
the check that met it reports it, and that check cannot tell where the message was lost. The other guarantee has passed
its own trials, which no longer proves its promise. It becomes `undecided`, and refers to the violation.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from tenfold.chaos.selftest.checkers.guarantees import SERVICE_BY_WORKLOAD, Assessment, GuaranteeResult

OF_WHOLE_SERVICE = frozenset({"fault-transparent", "long-calls"})
"""These compare the results of any calls, so they overlap with every promise that a client can observe."""
UNOBSERVABLE = frozenset({"repaired", "collected", "redundant"})
"""These are checked on the nodes' disks."""
OVERLAPS = {
    "kv": {
        "durable": "linearizable atomic expires swept",
        "linearizable": "lease-reads applied-once",
        "swept": "expires watched",
    },
    "lock": {
        "failover": "exclusive expires never-early renewed fair delay released",
        "never-early": "renewed exclusive",
        "exclusive": "fenced",
    },
    "queue": {
        "durable": "dead-letters moved-once redelivered delayed retention",
        "not-repeated": "sent-once moved-once",
        "exclusive": "in-flight redelivered result-once",
        "in-flight": "redelivered",
        "dead-letters": "moved-once",
    },
    "stream": {
        "durable": "produced-once offsets at-least-once retention compacted",
        "not-repeated": "produced-once offsets",
        "ordered": "produced-once",
        "offsets": "at-least-once",
    },
    "blob": {
        "durable": "linearizable whole listed repaired collected",
        "linearizable": "whole conditional",
    },
    "cache": {
        "durable": "linearizable current retry-safe",
        "linearizable": "current applied-once retry-safe",
        "current": "invalidated load-current retry-safe",
        "coherent": "invalidated writes-back",
    },
}
"""For each service, the short names of the guarantees that one event can break together. It applies both ways."""


def withdraw_overlapping(rows: Sequence[Assessment]) -> list[Assessment]:
    """Return the rows, of which those are undecided that held and overlap with a violated one."""
    violated = [row.name for row in rows if row.result is GuaranteeResult.VIOLATED]

    def reassess(row: Assessment) -> Assessment:
        other = next((name for name in violated if _overlap(name, row.name)), None)
        if other is None or row.result is not GuaranteeResult.HELD:
            return row
        evidence = f"its own checks passed, but the violation of {other} may break it too"
        return msgspec.structs.replace(row, result=GuaranteeResult.UNDECIDED, evidence=evidence)

    return list(map(reassess, rows))


def _overlap(first_name: str, second_name: str) -> bool:
    (service, first), (other_service, second) = _split(first_name), _split(second_name)
    if service != other_service:
        return False
    if {first, second} & OF_WHOLE_SERVICE:
        return not {first, second} & UNOBSERVABLE
    overlaps = OVERLAPS.get(service, {"durable": "linearizable"})
    return first == second or second in overlaps.get(first, "").split() or first in overlaps.get(second, "").split()


def _split(name: str) -> tuple[str, str]:
    """Return the service and the short name of a guarantee."""
    workload, _, short_name = name.partition("-")
    return SERVICE_BY_WORKLOAD.get(workload, workload), short_name
