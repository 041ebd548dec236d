"""The ids of findings, and the file that lists the accepted ones. Users commit these ids, so they must never change."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path, PurePath

from tenfold.chaos.gating.plan import CRASHES, HOLDS, GateFault, PlannedFault
from tenfold.chaos.gating.trace import Trace
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.kinds import Kind

ID_DIGITS = 10
ID = re.compile(f"[0-9a-f]{{{ID_DIGITS}}}")


def finding_id(trace: Trace) -> str:
    """Name the last fault of a failed run by its sender, its request and its family.

    Lines, values, occurrences and error codes are left out, because they change while the defect stays.
    """
    fault, request = list(trace.hits.items())[-1]
    shape = fault.point.shape
    site = request.call_site
    sender = (PurePath(site.path).name, site.function, site.context) if site else (shape.process, shape.resource)
    text = "\n".join((*sender, shape.protocol, shape.operation, shape.form, fault_family(fault)))
    return hashlib.sha256(text.encode()).hexdigest()[:ID_DIGITS]


def fault_family(fault: PlannedFault) -> str:
    kind = fault.action.kind
    if kind in HOLDS or kind in CRASHES:
        return "hold" if kind in HOLDS else "crash"
    if fault.action.hides_success:
        return "unknown outcome"
    return "failure" if kind in (Kind.ERROR, Kind.THROTTLE, GateFault.LOSE_REQUEST) else kind


def read_accepted(path: Path | None) -> frozenset[str]:
    """Return the ids in a file, in which `#` starts a comment. Raises InvalidArgument."""
    if path is None:
        return frozenset()
    try:
        lines = path.read_text(encoding="utf-8-sig", errors="replace").splitlines()
    except OSError as error:
        raise invalid(str(path), error.strerror or "cannot be read") from None
    ids = set()
    for number, line in enumerate(lines, 1):
        for word in line.partition("#")[0].split():
            if not ID.fullmatch(word):
                problem = f"{word[:40]!r} is not an id of {ID_DIGITS} hexadecimal digits; start a comment with #"
                raise invalid(str(path), f"line {number}: {problem}")
            ids.add(word)
    return frozenset(ids)
