"""Turns the history of a lock workload into a verdict.

The history records what the clients did and saw, and each shard's change feed, which is its stream of changes of
holder. A fenced register is a key that holders write with their token. The verdicts are:

    violation  an invariant of locks is broken, a fenced register is not linearizable, or an acknowledged write is lost
    unknown    no violation was proved, but a register was undecided or not read back, or no lock was ever acquired
    ok         every invariant holds as far as the history shows

`guarantees.py` lists what is checked, and `findings.py` runs the checks.
"""

from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.markup import page_only
from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.confidence import NO_FAULT, describe_few_operations, describe_overload
from tenfold.chaos.selftest.checkers.excuses import blame_machine
from tenfold.chaos.selftest.checkers.guarantees import Assessment
from tenfold.chaos.selftest.checkers.injected_faults import injected_faults
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.checkers.result import CheckResult, Result, Witness, summary_figures, verdict_for
from tenfold.chaos.selftest.checkers.timeline import LockWait
from tenfold.chaos.selftest.history import Event, History, Operation
from tenfold.chaos.selftest.services.lock.checks.census_liveness import unfinished_shards
from tenfold.chaos.selftest.services.lock.checks.findings import Findings, check_invariants
from tenfold.chaos.selftest.services.lock.checks.killed_holders import holder_process_of
from tenfold.chaos.selftest.services.lock.checks.waits import measure_waits
from tenfold.chaos.selftest.services.lock.guarantees import FENCED, GUARANTEE_OF, count_occasions
from tenfold.chaos.selftest.services.lock.holds import HOLDER_FAULTS, Invariant, is_unanswered_end
from tenfold.chaos.selftest.services.lock.pictures.page import draw_locks
from tenfold.chaos.selftest.services.lock.pictures.report import DelayQuantiles, expiry_section, plot_expiries
from tenfold.chaos.selftest.services.lock.pictures.story import explain
from tenfold.chaos.selftest.workloads.generic.clients import BACKGROUND_OPERATIONS

GUARANTEE = "mutual exclusion held for every lock, and no stale write was accepted"
ACQUISITIONS_MIN = 300
"""A run with fewer acquisitions gives low confidence."""


class LockResult(Result):
    """The output of `--json`. The inherited fields from `acknowledged` on describe the fenced registers."""

    acquisitions: int
    """The number of grants that a client received."""
    stale_tokens_accepted: int
    overlaps: int
    """The number of violations in which conflicting holds existed at the same time."""
    expiry_ms: DelayQuantiles | None
    """The delays from the end of a TTL until the expiry was first seen, or None if no lease expired."""
    expired: int
    """The number of holds that ended because their lease expired."""
    commit_ms: DelayQuantiles | None
    """The latency of a write without effect. It includes the nodes' loop lag and an fsync, as an expiry does."""
    read_ms: DelayQuantiles | None
    """The latency of a listing, which includes the nodes' loop lag but no fsync."""
    names_checked: int
    """The number of different locks that clients tried to acquire."""
    waiters_checked: int
    violations: int
    holder_kills: int
    """The number of killed holders that had a lock whose end is known."""
    deaths_checked: int
    """The number of locks that those holders had."""
    freed_late: int
    """How many of those locks were freed too late."""
    freed_excused: int
    """How many were in time only with the allowances that `killed_holders.py` describes."""
    late_ms: DelayQuantiles | None
    """The measured delays of those locks whose shard kept a healthy leader, or None if there were none."""
    fault_kinds: dict[str, int]
    """The faults of nodes and holders, by kind."""
    skipped: list[str]
    """The kinds of fault that were requested but are not possible on this machine."""
    lock_waits: list[LockWait]
    """The wait for each lock of a holder that the timeline has killed or paused."""


def check_history(history: History, path: Path, *, has_feed: bool = True) -> CheckResult:
    """Check the locks and their registers, and return the verdict. Raises HistoryError for a malformed history.

    `path` is the file that the history was read from. `has_feed` is false for locks that have no change feed.
    """
    findings = check_invariants(history)
    operations = [operation for operation in history.operations if operation.f not in BACKGROUND_OPERATIONS]
    if not findings.evidence.is_strict:
        operations = [operation for operation in operations if not is_unanswered_end(operation)]
    holder_faults = [event for event in history.faults if event.type == "invoke" and event.f in HOLDER_FAULTS]
    faults = [*injected_faults(history.faults), *holder_faults]
    register_operations = [operation for operation in operations if operation.f in ("put", "get")]
    registers = check_registers(History(history.header, register_operations, history.faults, history.end_ns), path)

    witnesses = [explain(violation, findings.evidence, history.faults) for violation in findings.violations]
    violations = [*(witness.text for witness in witnesses), *registers.violations]
    witnesses.sort(key=lambda witness: -len(set(witness.senders.values())))  # Stories of two holders lead the reports.
    questions = [*((Invariant.FENCE, text) for text in registers.undecided), *_undecided_reasons(findings, has_feed)]
    waits, ineffective_entries = measure_waits(findings.evidence, history)
    undecided = [*(text for _, text in questions), *ineffective_entries]
    register_violations = [Witness(text, guarantee=FENCED.name) for text in registers.violations]
    low_confidence = _low_confidence_reasons(history, operations, faults, findings.acquisitions)

    common = msgspec.structs.replace(
        registers.result,
        verdict=verdict_for(violations, undecided),
        operations=len(operations),
        unknown=sum(operation.type == "info" for operation in operations),  # `info` marks an unknown outcome
        failed=sum(operation.type == "fail" for operation in operations),
        faults=len(faults),
        weak=bool(low_confidence),  # the stored name of the flag for low confidence
    )
    result = _build_result(common, findings, faults, history, waits)
    summary = [*summary_figures(result), *_summary_rows(result)]
    expiries = findings.expiry_delays_ms, findings.orphaned_locks
    return CheckResult(
        result,
        promise=GUARANTEE,
        figures=summary,
        violations=violations,
        undecided=undecided,
        low_confidence_reasons=low_confidence,
        sections=lambda page: [page_only(draw_locks(findings, history, page)), expiry_section(*expiries)],
        write_plots=partial(plot_expiries, *expiries),
        lost_writes=registers.lost_writes,
        witnesses=lambda: [*witnesses, *(witness._replace(guarantee=FENCED.name) for witness in registers.witnesses())],
        guarantees=_assess(findings, [*witnesses, *register_violations], questions),
        situations={Situation.LEASE_EXPIRED: len(findings.expiries)},
    )


def _assess(
    findings: Findings,
    witnesses: Sequence[Witness],
    questions: Sequence[tuple[Invariant, str]],
) -> list[Assessment]:
    assessments = []
    for guarantee, (count, text) in count_occasions(findings).items():
        undecided = [question for invariant, question in questions if GUARANTEE_OF[invariant] is guarantee]
        assessments.append(guarantee.assess(count, text, witnesses, undecided))
    return assessments


def _undecided_reasons(findings: Findings, has_feed: bool) -> list[tuple[Invariant, str]]:
    """Return the reasons why the lock invariants could be neither confirmed nor refuted."""
    reasons = list(findings.evidence.undecided)
    if (has_feed and not findings.evidence.feed) or not findings.acquisitions:
        reasons.append((Invariant.OVERLAP, "no lock acquisition was observed"))
    if shards := ", ".join(map(str, unfinished_shards(findings.evidence))):
        reasons.append((Invariant.LATE, f"the run ended before all locks were seen to be free, in shards {shards}"))
    for orphan in findings.orphaned_locks:
        if orphan.is_inconclusive and findings.evidence.is_strict:
            subject = f"{orphan.name} of killed holder {orphan.holder}"
            problem = f"{subject} was still held {orphan.release_delay_ms:g} ms after its TTL"
            reasons.append((Invariant.LATE, blame_machine(problem)))
    return reasons


def _low_confidence_reasons(
    history: History, operations: Sequence[Operation], faults: Sequence[Event], acquisitions: int
) -> list[str]:
    """Return the reasons why the run proves little: many unknown outcomes, no faults, or few acquisitions.

    An operation that was still open when its holder was killed does not count as an unknown outcome.
    """
    killed_holders = {fault.node for fault in faults if fault.f == "kill-holder"}
    unknown = []
    for operation in operations:
        holder_died_first = operation.completed is None and holder_process_of(operation) in killed_holders
        if operation.type == "info" and not holder_died_first:
            unknown.append(operation)
    reasons = list(describe_overload(history, unknown, len(operations)))
    if not faults:
        reasons.append(NO_FAULT)
    if acquisitions < ACQUISITIONS_MIN:
        reasons.append(describe_few_operations(history, f"only {acquisitions} locks were acquired"))
    return reasons


def _build_result(
    common: Result, findings: Findings, faults: Sequence[Event], history: History, waits: list[LockWait]
) -> LockResult:
    """Add the figures about locks to those that every workload reports."""
    orphans = findings.orphaned_locks
    censuses = [census for shard in findings.evidence.censuses.values() for census in shard if not census.is_final]
    return LockResult(
        **msgspec.structs.asdict(common),
        acquisitions=findings.acquisitions,
        stale_tokens_accepted=findings.stale_writes,
        overlaps=sum(violation.invariant == Invariant.OVERLAP for violation in findings.violations),
        expiry_ms=DelayQuantiles.from_samples(findings.expiry_delays_ms),
        expired=len(findings.expiries),
        commit_ms=DelayQuantiles.from_samples([(census.written_ns - census.started_ns) / 1e6 for census in censuses]),
        read_ms=DelayQuantiles.from_samples([(census.done_ns - census.written_ns) / 1e6 for census in censuses]),
        names_checked=len(findings.evidence.holds),
        waiters_checked=findings.waiters_checked,
        violations=len(findings.violations),
        holder_kills=len({orphan.holder for orphan in orphans}),
        deaths_checked=len(orphans),
        freed_late=sum(orphan.is_late for orphan in orphans),
        freed_excused=sum(orphan.is_excused for orphan in orphans),
        late_ms=DelayQuantiles.from_samples(
            [orphan.release_delay_ms for orphan in orphans if orphan.had_stable_leader]
        ),
        fault_kinds=dict(sorted(Counter(fault.f for fault in faults).items())),
        skipped=sorted(history.header.options.get("skipped", {})),
        lock_waits=waits,
    )


def _summary_rows(result: LockResult) -> list[tuple[str, object]]:
    """Return the labelled figures about locks for the printed summary."""
    acquisitions = f"{result.acquisitions} of {result.names_checked} locks; {result.waiters_checked} requests waited"
    faults = [f"{kind} {count}" for kind, count in result.fault_kinds.items()]
    killed = f"{result.holder_kills} holding {result.deaths_checked} locks"
    rows: list[tuple[str, object]] = [
        ("acquisitions", acquisitions),
        ("overlaps", result.overlaps),
        ("stale tokens accepted", result.stale_tokens_accepted),
        ("delay after expiry", result.expiry_ms or "no lease expired"),
        ("latency of a commit", result.commit_ms or "not measured"),
        ("latency without fsync", result.read_ms or "not measured"),
        ("killed holders", f"{killed}, {result.freed_late} freed late, {result.freed_excused} excused"),
        ("delay without failover", result.late_ms or "not measured"),
        ("faults by kind", ", ".join(faults) or "none"),
    ]
    if result.skipped:
        skipped = ", ".join(result.skipped)
        rows.append(("skipped", f"{skipped}: not possible on this machine"))
    return rows
