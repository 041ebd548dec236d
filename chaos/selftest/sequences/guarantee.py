"""The guarantees that the generated sequences check."""

from tenfold.chaos.selftest.checkers.guarantees import Guarantee

TRANSPARENT = "transparent"
"""In `--require`, the guarantees of the sequences."""
FAULT_TRANSPARENT = "fault-transparent"
CONFORMS = "conforms"


def conformance(service: str, *, bug: str) -> Guarantee:
    return Guarantee(
        CONFORMS,
        "Every reply is one that the service's specification allows.",
        "Random calls cross timers and use outdated handles. A difference after a fault counts as one of "
        f"`{service}-{FAULT_TRANSPARENT}`.",
        advice="add faults of nodes, on a temporary cluster",
        bug=bug,
        service=service,
    )


def transparency(service: str, data: str, *, bug: str) -> Guarantee:
    return Guarantee(
        FAULT_TRANSPARENT,
        f"A client that retries cannot tell from its {data} that a fault happened.",
        "After random operations and a fault, the contents are compared with the specification or a twin.",
        advice="add faults of nodes, or raise --duration",
        bug=bug,
        service=service,
    )
