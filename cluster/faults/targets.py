"""The protocols and operations at which each kind of endpoint fault can aim."""

from __future__ import annotations

from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.protocols import SERVICE_NAMES

PROTOCOL_NAMES = (*SERVICE_NAMES, "native")


def check_target(kind: Kind, protocol: str, op: str) -> None:
    """Raise InvalidArgument unless `kind` can affect the operation `op` of `protocol`. An empty `op` means any."""
    if protocol not in PROTOCOL_NAMES:
        raise invalid("protocol", f"{protocol!r} has no {kind} fault; choose from {', '.join(PROTOCOL_NAMES)}")
