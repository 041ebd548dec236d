"""The guarantees of repair, garbage collection and moves. `ChunkInspector` and `FileWatch` record their events."""

from dataclasses import replace

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.nemesis.blob_files import COLLECTION_EVENT, MOVE_EVENT, REPAIR_EVENT
from tenfold.chaos.nemesis.catalog import has_effect
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.guarantees import Guarantee
from tenfold.chaos.selftest.checkers.result import CheckResult, Witness
from tenfold.chaos.selftest.history import NEVER_NS, Event, History

REPAIRED = Guarantee(
    "repaired",
    "A damaged or missing copy of an object is restored. Its copies are then equal, and its fragments decode.",
    "A node's files are deleted or corrupted, and each is then requested from that node. "
    "Every node has data and parity fragments.",
    "add --faults damage",
    bug="files-are-never-repaired",
    faults="damage",
    needs_processes="Its check damages and reads the files in the nodes' directories.",
    service="blob",
)
ADD_SMALL_LIMITS = "run `tenfold chaos run` on a temporary cluster with small limits"
WATCHES_FILES = (
    "Its check watches the nodes' directories. The simulator checks each removal as part of `simulator-invariants`."
)
COLLECTED = Guarantee(
    "collected",
    "Garbage collection removes no data that an object refers to.",
    "A node removes a file as garbage. At the end, the shards are asked about the data of every object.",
    ADD_SMALL_LIMITS,
    bug="copies-need-nothing",
    needs_processes=WATCHES_FILES,
    service="blob",
)
REDUNDANT = Guarantee(
    "redundant",
    "Moving files never lowers the number of nodes or zones that an object can lose.",
    "A node removes a file that belongs elsewhere. A few are misplaced at the start, and `members` moves many.",
    f"{ADD_SMALL_LIMITS}, and add --faults members",
    bug="moves-do-not-wait",
    faults="members",
    needs_processes=WATCHES_FILES,
    service="blob",
)
HOUSEKEEPING = (REPAIRED, COLLECTED, REDUNDANT)


def with_housekeeping(check: CheckResult, history: History) -> CheckResult:
    """Return the result of a blob workload with the guarantees of housekeeping."""
    check = _with_repairs(check, history)
    check = _with_collections(check, history)
    moves = [event for event in history.probes if event.f == MOVE_EVENT]
    files = sum(event.removed_files for event in moves)
    return _with_row(
        check, history, REDUNDANT, moves, files, f"the nodes removed {format_count(files, 'misplaced file')}"
    )


def _with_collections(check: CheckResult, history: History) -> CheckResult:
    events = [event for event in history.probes if event.f == COLLECTION_EVENT]
    # A removal proves nothing until the objects have been checked after it.
    checked_ns = max((event.time for event in events if not event.removed_files), default=0)
    files = sum(event.removed_files for event in events if event.time < checked_ns)
    return _with_row(
        check, history, COLLECTED, events, files, f"the nodes removed {format_count(files, 'unreferenced file')}"
    )


def _with_repairs(check: CheckResult, history: History) -> CheckResult:
    events = [event for event in history.probes if event.f == REPAIR_EVENT]
    # Before any damage, a copy is missing only because it is still being uploaded.
    damaged_ns = min(
        (event.time for event in history.faults if has_effect(event.f, Effect.DAMAGES_FILES) and event.type != "info"),
        default=NEVER_NS,
    )
    files = sum(event.repaired_files for event in events if event.type == "ok" and event.time > damaged_ns)
    return _with_row(
        check, history, REPAIRED, events, files, f"the nodes restored {format_count(files, 'missing or corrupt file')}"
    )


def _witness(guarantee: Guarantee, failure: Event, history: History) -> Witness:
    """Describe a failure with the last fault that damaged its node's files, or else with the node's last fault."""
    witness = Witness(failure.note or "", guarantee=guarantee.name, since_ns=0, seen_ns=failure.time)
    faults = [
        period
        for period in find_reported_faults(history)
        if period.step.noun and period.start_ns <= failure.time and failure.node in period.target.split(", ")
    ]
    if not faults:
        return witness
    damage = [period for period in faults if period.step.effects & Effect.DAMAGES_FILES]
    last = (damage or faults)[-1]
    text = f"{witness.text}, after the {last.step.noun} of {last.target} at {format_instant(last.start_ns)}"
    return witness._replace(text=text, since_ns=last.start_ns if damage else 0)


def _with_row(
    check: CheckResult, history: History, guarantee: Guarantee, events: list[Event], files: int, evidence: str
) -> CheckResult:
    failures: dict[str | None, Event] = {}  # Each inspection finds a wrong chunk again.
    for event in events:
        if event.type == "fail":
            failures.setdefault(event.key or event.note, event)
    violations = [_witness(guarantee, failure, history) for failure in failures.values()]
    undecided = [event.note or "" for event in events if event.type == "info"]
    row = guarantee.assess(files, evidence, violations, undecided)
    return replace(check.with_findings(violations, undecided, lost=0), guarantees=[*check.guarantees, row])
