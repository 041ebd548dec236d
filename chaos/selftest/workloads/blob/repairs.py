"""The guarantee that damaged files of blobs are restored. `faults/chunks.py` damages them and records the outcome."""

from __future__ import annotations

from dataclasses import replace

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.blob_files import REPAIR_EVENT
from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import NEVER_NS, History

REPAIRED = Guarantee(
    "repaired",
    "A damaged or missing copy of an object is restored.",
    "A node's files are deleted or corrupted, and each is then requested from that node.",
    "add --faults damage",
    bug="files-are-never-repaired",
    faults="damage",
    service="blob",
)


def with_repairs(check: CheckResult, history: History) -> CheckResult:
    """Return the result of a blob workload with the guarantee of repairs."""
    events = [event for event in history.probes if event.f == REPAIR_EVENT]
    # Before any damage, a copy is missing only because it is still being uploaded.
    damaged_ns = min(
        (event.time for event in history.faults if has_effect(event.f, Effect.DAMAGES_FILES) and event.type != "info"),
        default=NEVER_NS,
    )
    files = sum(event.repaired_files for event in events if event.type == "ok" and event.time > damaged_ns)
    violations = [Witness(event.note or "", guarantee=REPAIRED.name) for event in events if event.type == "fail"]
    undecided = [event.note or "" for event in events if event.type == "info"]
    row = REPAIRED.assess(
        files, f"the nodes restored {format_count(files, 'missing or corrupt file')}", violations, undecided
    )
    return replace(check.with_findings(violations, undecided, lost=0), guarantees=[*check.guarantees, row])
