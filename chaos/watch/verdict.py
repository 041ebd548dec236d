"""Decides the verdict of a watcher from its history, in the terms of `chaos run`.

Each item of a lane is a register with one write, so the checker of registers finds the losses of five services.
`lock_check` covers the sixth. The totals of the operations that the journal has dropped are added from the header.
"""

from dataclasses import replace
from pathlib import Path

import msgspec

from tenfold.chaos.base.outage import Outage
from tenfold.chaos.base.report.markup import format_count, format_duration
from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.injected_faults import injected_faults
from tenfold.chaos.selftest.checkers.outage_causes import Explainer
from tenfold.chaos.selftest.checkers.outages import measure_silences
from tenfold.chaos.selftest.checkers.overload import measure_overload
from tenfold.chaos.selftest.checkers.register import DURABLE, check_registers
from tenfold.chaos.selftest.checkers.result import (
    CheckResult,
    EarlierTotals,
    Witness,
    build_result,
    summary_figures,
    verdict_for,
)
from tenfold.chaos.selftest.checkers.settings import describe_settings
from tenfold.chaos.selftest.history import WATCHER_OPTION, History, HistoryError
from tenfold.chaos.selftest.verdict import combine_results
from tenfold.chaos.watch.figures import LOCK, TITLES
from tenfold.chaos.watch.journal import Summary
from tenfold.chaos.watch.lock_check import assess_lock, find_conflicts, find_endless_leases, find_killed_holders
from tenfold.chaos.watch.totals import GET, PUT, Totals, count_totals

PROMISE = "no acknowledged write was lost, and the lock had one holder at a time"
NO_FAULT = "no fault was observed; run `tenfold kill leader` in another terminal meanwhile"
ONLY_HOLDERS = "only holders of the lock had faults; kill a node too, as with `tenfold kill leader`"
UNREAD = "could not be read back; see `tenfold status`"
NO_OCCASION = "kill, pause or partition a node while the clients run"


def check_watch(history: History, path: Path) -> CheckResult:
    """Check the history that was read from `path`. Raises HistoryError if it is malformed."""
    try:
        summary = msgspec.convert(history.header.options[WATCHER_OPTION], Summary)
    except msgspec.ValidationError as error:
        raise HistoryError(1, f"options.{WATCHER_OPTION}: {error}") from None
    faults = len(injected_faults(history.faults)) + summary.dropped_faults
    checks = {
        service: _check_service(service, history.for_workload(service), path, summary.dropped.get(service, Totals()))
        for service in TITLES
    }
    results = {
        service: msgspec.structs.replace(check.result, faults=faults, weak=not faults)
        for service, check in checks.items()
    }
    violations = [f"{service}: {line}" for service, check in checks.items() for line in check.violations]
    undecided = [
        f"{service}: {line}" for service, check in checks.items() for line in check.undecided if UNREAD not in line
    ]
    unread = sum(result.acknowledged_unverified for result in results.values())
    undecided = [*summary.unchecked, *_describe_unread(unread), *undecided]
    outages = _find_outages(history, summary) if summary.outages is None else summary.outages
    longest_ms = summary.longest_outage_ms  # Without an outage, or without those of the whole run.
    if outages and (summary.outages or not summary.dropped):
        longest_ms = round(1000 * max(outage.duration_s for outage in outages), 1)
    killed_holders = find_killed_holders(history)
    earlier = _count_earlier(summary)
    doubt = ONLY_HOLDERS if killed_holders or earlier.holder_faults else NO_FAULT
    result = msgspec.structs.replace(
        combine_results(results),
        verdict=verdict_for(violations, undecided),
        max_unavailable_ms=longest_ms,
        unavailable_p99_ms=longest_ms,  # Of so few outages, the 99th percentile is the longest.
    )
    return CheckResult(
        result=result,
        promise=PROMISE,
        figures=[*summary_figures(result), ("longest outage", format_duration(longest_ms / 1000))],
        violations=violations,
        undecided=undecided,
        low_confidence_reasons=[] if faults else [doubt],
        witnesses=lambda: [
            witness._replace(guarantee=f"{service}-{witness.guarantee}").with_prefix(service)
            for service, check in checks.items()
            for witness in check.witnesses()
        ],
        guarantees=[
            msgspec.structs.replace(row, name=f"{service}-{row.name}")
            for service, check in checks.items()
            for row in check.guarantees
        ],
        lost_writes=[write for check in checks.values() for write in check.lost_writes],
        explanation=_explain_dropping(summary),
        workloads=results,
        faults=sorted([*find_reported_faults(history), *killed_holders], key=lambda fault: fault.start_ns),
        earlier=earlier,
        overloaded_share=0.0 if summary.dropped else measure_overload(history),
        settings=describe_settings(history.header),
        outages=outages,
    )


def _find_outages(history: History, summary: Summary) -> list[Outage]:
    return Explainer(history).explain(
        silence
        for silence in sorted(measure_silences(history)[""], key=lambda silence: silence.start_ns)
        if silence.end_ns > max(summary.complete_since_ns, 0 if silence.errors else summary.warm_since_ns)
    )


def _count_earlier(summary: Summary) -> EarlierTotals:
    """The histories of 0.12.0 and earlier count their dropped faults without naming them."""
    unnamed = {"earlier fault": summary.dropped_faults} if summary.dropped_faults else {}
    kills = summary.dropped.get(LOCK, Totals()).killed_holders
    holder_faults = {"kill": kills} if kills else {}
    return EarlierTotals(
        summary.complete_since_ns, summary.dropped_nouns or unnamed, holder_faults, summary.dropped_outages
    )


def _describe_unread(writes: int) -> list[str]:
    return [f"{format_count(writes, 'write')} {UNREAD}"] if writes else []


def _check_service(service: str, history: History, path: Path, dropped: Totals) -> CheckResult:
    """Check one service, and give its result the counts of the whole run."""
    totals = count_totals(history) + dropped
    check = _check_lock(history, path, dropped) if service == LOCK else _check_items(history, path, totals)
    undecided = check.undecided
    if not totals.acknowledged:
        undecided = ["no write was acknowledged, so there was nothing to check"]
    result = msgspec.structs.replace(
        check.result,
        verdict=verdict_for(check.violations, undecided),
        operations=totals.operations,
        acknowledged=totals.acknowledged,
        unknown=totals.unknown,
        failed=totals.failed,
        acknowledged_lost=check.result.acknowledged_lost + dropped.lost,
        linearizable=None,  # A lane is the only client of its items.
    )
    return replace(check, result=result, undecided=undecided)


def _check_items(history: History, path: Path, totals: Totals) -> CheckResult:
    """Check the items that were acknowledged or read back. Of the others, nothing was promised or seen."""
    writes = {operation.key: operation for operation in history.operations if operation.f == PUT}
    reads = [read for read in history.operations if read.f == GET and read.type == "ok" and read.key in writes]
    read_back = {read.key for read in reads if read.final}
    checked = [write for write in writes.values() if write.type == "ok" or write.key in read_back]
    operations = [*checked, *(read for read in reads if writes[read.key].type == "ok" or read.key in read_back)]
    operations.sort(key=lambda operation: operation.invoked)
    check = check_registers(msgspec.structs.replace(history, operations=operations, faults=[]), path)
    # A lost write is not linearizable either, which would report each loss twice.
    lost_keys = {write.key for write in check.lost_writes}
    witnesses = [
        witness._replace(guarantee=DURABLE.name)
        for witness in (check.witnesses() if check.violations else ())
        if witness.guarantee == DURABLE.name or witness.operations[-1].key not in lost_keys
    ]
    undecided = _describe_unread(check.result.acknowledged_unverified)
    evidence = f"{format_count(totals.survived, 'write')} read back after a fault hit their shard"
    return replace(
        check,
        violations=[witness.text for witness in witnesses],
        undecided=undecided,
        witnesses=lambda: witnesses,
        guarantees=[DURABLE._replace(advice=NO_OCCASION).assess(totals.survived, evidence, witnesses, undecided)],
    )


def _check_lock(history: History, path: Path, dropped: Totals) -> CheckResult:
    conflicts = find_conflicts(history)
    violations: list[Witness] = [*conflicts, *find_endless_leases(history)]
    check = build_result(
        history,
        path,
        PROMISE,
        acknowledged=0,
        lost=len(conflicts),
        keys=1,
        violations=violations,
        undecided=[],
        guarantees=assess_lock(history, violations, dropped.killed_holders),
    )
    return replace(check, undecided=[])


def _explain_dropping(summary: Summary) -> str:
    if not summary.dropped:
        return ""
    operations = sum(totals.operations for totals in summary.dropped.values())
    since = format_duration(summary.complete_since_ns / 1e9)
    return (
        f"The totals cover the whole run. The history and the charts are complete only from {since} on, "
        f"because {operations:,} earlier operations were checked and dropped."
    )
