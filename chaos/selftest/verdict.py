"""Decide the verdict of a whole chaos run: `ok`, `violation` or `unknown`.

The input is the history, the record of all client operations and faults of the run. Each workload has its own checker,
as has the cluster itself, and the worst verdict counts.

Four more checks concern the run as a whole: every requested fault was injected, the
cluster was healed (it recovered after all faults were undone), requests succeeded while there was no fault, and clean
rolling restarts caused no errors.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import msgspec

from tenfold.chaos.base.outage import Outage, headline_outages
from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.base.statistics import percentile
from tenfold.chaos.base.verdicts import Verdict, worst_verdict
from tenfold.chaos.selftest.checkers.availability import AVAILABLE
from tenfold.chaos.selftest.checkers.cluster import CLUSTER_GUARANTEES, RECOVERS, add_cluster_findings
from tenfold.chaos.selftest.checkers.confidence import NO_FAULT, QUICK_RUN
from tenfold.chaos.selftest.checkers.coverage import faults_not_run, recovery_problems, unexplained_errors
from tenfold.chaos.selftest.checkers.disturbances import Disturbances
from tenfold.chaos.selftest.checkers.excuses import blame_machine
from tenfold.chaos.selftest.checkers.fault_periods import find_reported_faults
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee, GuaranteeResult
from tenfold.chaos.selftest.checkers.leaders import was_starved
from tenfold.chaos.selftest.checkers.losses import explain_loss
from tenfold.chaos.selftest.checkers.node_exceptions import NODES_CLEAN
from tenfold.chaos.selftest.checkers.occasions import with_advice_on_timeline, with_advice_on_victims
from tenfold.chaos.selftest.checkers.outage_causes import explain_outages
from tenfold.chaos.selftest.checkers.outages import LONG_OUTAGE_MS, find_outages, measure_silences
from tenfold.chaos.selftest.checkers.overload import measure_overload
from tenfold.chaos.selftest.checkers.result import (
    CheckResult,
    Progress,
    Result,
    Witness,
    counts_as_failed,
    summary_figures,
    verdict_for,
)
from tenfold.chaos.selftest.checkers.settings import describe_settings
from tenfold.chaos.selftest.checkers.timeline import (
    describe_ineffective,
    entries_of,
    find_timed_faults,
    timeline_start_ns,
)
from tenfold.chaos.selftest.checkers.zones import measure_zones, node_zones
from tenfold.chaos.selftest.history import ABORTED_BY_CALLER, FAILED_FAST, Header, History, HistoryError, Operation
from tenfold.chaos.selftest.overlaps import withdraw_overlapping
from tenfold.chaos.selftest.scenarios.findings import add_scenario_findings
from tenfold.chaos.selftest.sequences.findings import add_sequence_findings
from tenfold.chaos.selftest.sequences.guarantee import CONFORMS, FAULT_TRANSPARENT, TRANSPARENT
from tenfold.chaos.selftest.service import (
    replaced_probes_of,
    scenarios_by_workload,
    scenarios_of,
    service_of,
    services_of,
    transparency_of,
)
from tenfold.chaos.selftest.workloads.generic.interface import WorkloadSpec
from tenfold.chaos.selftest.workloads.registry import (
    DEFAULT_WORKLOAD,
    LOCK_WORKLOAD,
    is_workload_file,
    load_modules,
    load_spec,
    shown_workload_name,
)

EXIT_CODES = {Verdict.OK: 0, Verdict.VIOLATION: 1, Verdict.UNKNOWN: 2}
ALL_GUARANTEES = "all"
"""In `--require`, every guarantee of the workloads and of the cluster."""
OF_CLUSTER = "cluster"
"""In `--require`, the guarantees of the cluster, except `nodes-clean`, which a busy host leaves undecided."""

_INTENDED_FAILURES = frozenset(
    {ABORTED_BY_CALLER, "LEFT", "TIMED_OUT", "LOCK_HELD", "DEADLOCK", "TRANSACTION_CONFLICT"}
    | {"STALE_TOKEN", "UNKNOWN_LEASE", "LEASE_LOST"}
)
"""The errors that workloads provoke on a healthy cluster: they give up, contend, and let leases expire.

The lock checker decides whether a lease ended too early, or although its holder tried to renew it."""
_TIMEOUTS = frozenset({"DEADLINE_EXCEEDED", "DEADLINE_PASSED", "NOT_LEADER", "UNREACHABLE"})
"""The errors of a call that ran out of time. The client retries the last two until its deadline."""
_ROLLING_RULES = "the rules of rolling restarts"
_BACKGROUND_REQUESTS = frozenset({"renew", "resend"})
"""Single attempts that the lock client makes and repeats by itself. No caller sees them fail."""


class CombinedResult(Result):
    """The result of several workloads: sums and maxima of their figures, and in `loads` the result of each by name."""

    loads: dict[str, Result]


class _Problems(NamedTuple):
    """Findings about a run as a whole."""

    violations: list[Witness]
    undecided: list[str]


def check_history(history: History, path: Path) -> CheckResult:
    """Check each workload of the history, then the run as a whole. Raises HistoryError for a malformed history.

    `path` is the file of the history, which the result names.
    """
    zero_s = timeline_start_ns(history) / 1e9
    with counting_from(zero_s):
        check = _with_outages(_blame_workloads(_check_whole_run(history, path)), history)
    lock_waits = getattr(check.workloads.get(LOCK_WORKLOAD), "lock_waits", ())
    return replace(
        check,
        zero_s=zero_s,
        settings=describe_settings(history.header),
        zones=measure_zones(history, measure_silences(history) if node_zones(history) else {}, lock_waits),
        faults=find_reported_faults(history),
        is_of_program=bool(history.program),
        overloaded_share=measure_overload(history),
        disturbances=Disturbances(history),
        guarantees=withdraw_overlapping(with_advice_on_timeline(check.guarantees, history)),
    )


def _blame_workloads(check: CheckResult) -> CheckResult:
    """Give the verdict `violation` to each workload in whose service a guarantee of the cluster was broken."""
    if not isinstance(check.result, CombinedResult):
        return check
    services = {service for service, broken in check.blamed_services.items() if broken != _ROLLING_RULES}
    blamed = {
        name: msgspec.structs.replace(result, verdict=Verdict.VIOLATION)
        for name, result in check.result.loads.items()
        if service_of(name) in services - {""}
    }
    labels = {f"verdict for {shown_workload_name(name)}" for name in blamed}
    return replace(
        check,
        result=msgspec.structs.replace(check.result, loads=check.result.loads | blamed),
        figures=[(label, Verdict.VIOLATION if label in labels else value) for label, value in check.figures],
    )


def _check_whole_run(history: History, path: Path) -> CheckResult:
    check = add_cluster_findings(_check_workloads(history, path), history, service_of)
    failures, undecided = _rolling_restart_problems(history, check.result)
    violations = [failure.text for failure in failures]
    undecided += recovery_problems(history)
    if check.ended_early:  # A workload file has failed, which explains why the remaining faults never ran.
        verdict = worst_verdict([check.result.verdict, verdict_for(violations, undecided)])
        result = msgspec.structs.replace(check.result, verdict=verdict)
        return replace(check, result=result, undecided=[*check.undecided, *undecided])
    # --fail-fast leaves faults out on purpose, but only a violation that the checkers confirm makes up for them.
    has_failed_fast = bool(check.violations) and any(event.f == FAILED_FAST for event in history.faults)
    not_run = {} if has_failed_fast else faults_not_run(history)
    undecided += [f"fault {kind} never ran: {reason}" for kind, reason in not_run.items()]
    entries = entries_of(history)
    timeline = find_timed_faults(history, entries)
    undecided += describe_ineffective(entries, timeline).values()
    undecided += unexplained_errors(history, _direct_requests(history.header))
    undecided += unmet_requirements(check.guarantees, history.header.options.get("require", ()))
    verdict = worst_verdict([check.result.verdict, verdict_for(violations, undecided)])
    return replace(
        check,
        result=msgspec.structs.replace(check.result, verdict=verdict),
        violations=[*check.violations, *violations],
        witnesses=lambda: [*check.witnesses(), *failures],
        blamed_services={**{failure.service: _ROLLING_RULES for failure in failures}, **check.blamed_services},
        undecided=[*undecided, *check.undecided],
        explanation=explain_loss(history, check.result.acknowledged_lost),
        timeline=timeline,
        faults_not_run=list(not_run),
        ended_early=bool(recovery_problems(history)),
    )


def _direct_requests(header: Header) -> Callable[[Operation], bool]:
    """Return the function that says whether an operation of any of the run's workloads is a direct request."""
    names = workload_names(header)
    specs = {name: load_spec(name) for name in names}
    if len(names) == 1:
        return specs[names[0]].is_direct
    return lambda operation: operation.workload in specs and specs[operation.workload].is_direct(operation)


def has_only_failed_to_recover(check: CheckResult) -> bool:
    """Return whether the cluster did not heal, and nothing else was violated. That has an exit code of its own.

    A shard that never recovers may well stop answering, and a crash logs an exception. Those are the same failure.
    """
    violated = {row.name for row in check.guarantees if row.result is GuaranteeResult.VIOLATED}
    return check.ended_early and violated - {AVAILABLE.name, NODES_CLEAN.name} == {RECOVERS.name}


def workload_names(header: Header) -> list[str]:
    """Return the workloads of a history. If there are several, each event names its workload."""
    options = header.options
    # "loads" is the stored name of `Options.workloads`. A header may name a single "workload" instead.
    return list(options.get("loads") or [options.get("workload", DEFAULT_WORKLOAD)])


def guarantees_of(workloads: Iterable[str]) -> dict[str, Guarantee]:
    """Return the guarantees that these workloads check, by their full names. An unknown workload has none."""
    modules = load_modules("workload")
    specs = {name: load_spec(name) for name in workloads if name in modules or is_workload_file(name)}
    guarantees: dict[str, Guarantee] = {}
    for name, spec in specs.items():
        guarantees |= {guarantee.full_name(name): guarantee for guarantee in spec.guarantees}
    of_services = [*(scenario.guarantee for scenario in scenarios_of(list(specs))), *transparency_of(specs)]
    return guarantees | {guarantee.full_name(""): guarantee for guarantee in of_services}


def requirable_names(workloads: Iterable[str]) -> list[str]:
    """Return the names that `--require` accepts in a run of these workloads."""
    guarantees = guarantees_of(workloads)
    transparent = [TRANSPARENT] if TRANSPARENT in map(_group_of, guarantees) else []
    return [ALL_GUARANTEES, OF_CLUSTER, *transparent, *guarantees, *CLUSTER_GUARANTEES]


def unmet_requirements(rows: Iterable[Assessment], required: Collection[str]) -> list[str]:
    """Return a line for each guarantee that `--require` names, and that neither held nor was violated."""
    unproven = (GuaranteeResult.NOT_EXERCISED, GuaranteeResult.UNDECIDED)
    if ALL_GUARANTEES not in required and NODES_CLEAN.name not in required:
        rows = (row for row in rows if row.name != NODES_CLEAN.name)
    return [
        f"{row.name} is required, but was {row.result.replace('-', ' ')}: {row.evidence}"
        for row in rows
        if row.result in unproven and not {ALL_GUARANTEES, row.name, _group_of(row.name)}.isdisjoint(required)
    ]


def _group_of(guarantee: str) -> str:
    if guarantee.endswith((CONFORMS, FAULT_TRANSPARENT)):
        return TRANSPARENT
    return OF_CLUSTER if guarantee in CLUSTER_GUARANTEES else ALL_GUARANTEES


def claiming_only_exercised(check: CheckResult) -> CheckResult:
    """Replace the promise of a workload, which is the headline of a run, unless all its guarantees were exercised."""
    rows = [row for row in check.guarantees if _group_of(row.name) != OF_CLUSTER]  # as in the table of services
    missed = [row.name for row in rows if row.result is GuaranteeResult.NOT_EXERCISED]
    if ALL_GUARANTEES not in map(_group_of, missed):
        return check
    exercised = f"{len(rows) - len(missed)} of {len(rows)} workload guarantees exercised"
    return replace(check, promise=f"no violation was found, with {exercised}")


def _rolling_restart_problems(history: History, result: Result) -> _Problems:
    """Check that no operation failed unintentionally, if rolling restarts were the only kind of fault requested.

    A failed operation is a violation, and an unknown outcome leaves the run undecided. So does a timeout, if the test
    process itself got no CPU for most of the run. Other runs have no findings.
    """
    if not history.has_only_rolling_restarts or history.program:  # A user's operation may fail by design.
        return _Problems([], [])
    violations = []
    undecided = []
    calls = (operation for operation in history.operations if operation.f not in _BACKGROUND_REQUESTS)
    if not history.header.options.get("strict_timing", True):
        specs = [load_spec(name) for name in workload_names(history.header)]
        calls = (call for call in calls if not any(spec.missed_short_deadline(call) for spec in specs))
    failed = [call for call in calls if counts_as_failed(call) and call.error not in _INTENDED_FAILURES]
    timed_out = sum(call.error in _TIMEOUTS for call in failed)
    if timed_out and was_starved(history, 0, history.end_ns):
        undecided.append(blame_machine(f"{timed_out} operations timed out during rolling restarts"))
        failed = [call for call in failed if call.error not in _TIMEOUTS]
    if failed:
        text = f"{len(failed)} operations failed during rolling restarts; none should"
        workload = failed[0].workload or workload_names(history.header)[0]
        service = service_of(workload) or workload
        violations.append(Witness(text, failed[:1], seen_ns=failed[0].done_ns, service=service))
    if result.unknown:
        undecided.append(f"{result.unknown} operations have an unknown outcome during rolling restarts; none should")
    return _Problems(violations, undecided)


def _check_workloads(history: History, path: Path) -> CheckResult:
    """Run the checker of each workload on its part of the history, and combine the results.

    Raises HistoryError if the header, which is line 1, names an unknown workload.
    """
    modules = load_modules("workload")
    names = workload_names(history.header)
    if unknown := [name for name in names if name not in modules and not is_workload_file(name)]:
        raise HistoryError(1, f"workload: {unknown[0]!r} is not one of {', '.join(modules)}")
    checks = {}
    for name, scenarios in scenarios_by_workload(names).items():
        part = history if len(names) == 1 else history.for_workload(name)
        own_steps = [event for event in history.sequences if event.f == shown_workload_name(name)]
        part = msgspec.structs.replace(part, sequences=own_steps)  # They add to the confidence in the result.
        checks[name] = add_scenario_findings(check_workload(name, load_spec(name), part, path), history, scenarios)
    for service in services_of(names):  # Its sequences run once, like a shared scenario.
        owner = service if service in names else next(name for name in names if service_of(name) == service)
        replaced = replaced_probes_of(service, {event.f for event in history.probes})
        checks[owner] = add_scenario_findings(checks[owner], history, replaced)
        checks[owner] = add_sequence_findings(checks[owner], history, transparency_of([service]))
    combined = claiming_only_exercised(checks[names[0]] if len(names) == 1 else _combine_checks(checks))
    return replace(combined, workloads={name: check.result for name, check in checks.items()})


def check_workload(name: str, spec: WorkloadSpec, history: History, path: Path) -> CheckResult:
    """Run the checker of one workload, and give its guarantees their full names."""
    check = spec.check(history, path)
    full_names = {guarantee.name: guarantee.full_name(name) for guarantee in spec.guarantees}
    # A shared checker may assess a feature that this service lacks, such as dead letters.
    assessments = [
        msgspec.structs.replace(row, name=full_names[row.name]) for row in check.guarantees if row.name in full_names
    ]
    assessments = with_advice_on_victims(assessments, history)

    def witnesses() -> Iterator[Witness]:
        for witness in check.witnesses():
            yield witness._replace(guarantee=full_names.get(witness.guarantee, witness.guarantee))

    return replace(check, guarantees=assessments, witnesses=witnesses)


def _with_outages(check: CheckResult, history: History) -> CheckResult:
    """Add the outages. The result of each workload counts those of the shards that it used.

    A run without an outage has the longest silence around a fault as its figure, so that two runs can be compared.
    """
    outages = explain_outages(history, shown_workload_name)
    counted = headline_outages(outages)
    silences_s = (one for fault in ([] if counted else find_outages(history)) for one in fault.seconds_by_part.values())
    short_s = [seconds for seconds in silences_s if seconds * 1000 < LONG_OUTAGE_MS]

    def with_figures(result: Result, outages: Iterable[Outage]) -> Result:
        lengths_ms = [round(1000 * seconds, 1) for seconds in [outage.duration_s for outage in outages] or short_s]
        longest_ms, p99_ms = max(lengths_ms, default=0.0), percentile(lengths_ms, 0.99)
        return msgspec.structs.replace(result, max_unavailable_ms=longest_ms, unavailable_p99_ms=p99_ms)

    result = with_figures(check.result, counted)
    if isinstance(result, CombinedResult):
        workloads = {}
        for name, own in result.loads.items():
            shards = {operation.shard for operation in history.operations if operation.workload == name}
            workloads[name] = with_figures(own, (one for one in counted if next(iter(one.shards), None) in shards))
        result = msgspec.structs.replace(result, loads=workloads)
    figures = [("longest outage", format_duration(result.max_unavailable_ms / 1000))] * bool(result.max_unavailable_ms)
    return replace(check, result=result, outages=outages, figures=[*check.figures, *figures])


def _combine_checks(checks: Mapping[str, CheckResult]) -> CheckResult:
    """Merge the checks of several workloads. Each finding gets the name of its workload as a prefix."""
    verdict_rows = []
    violations: list[str] = []
    undecided: list[str] = []
    low_confidence_reasons: list[str] = []
    checks_by_shown_name = {shown_workload_name(name): check for name, check in checks.items()}
    for name, check in checks_by_shown_name.items():
        verdict_rows.append((f"verdict for {name}", check.result.verdict))
        violations += [f"{name}: {line}" for line in check.violations]
        undecided += [f"{name}: {line}" for line in check.undecided]
        low_confidence_reasons += [
            line if line in (NO_FAULT, QUICK_RUN) else f"{name}: {line}" for line in check.low_confidence_reasons
        ]

    def write_plots(directory: Path, progress: Progress) -> None:
        for check in checks.values():
            check.write_plots(directory, progress)

    def witnesses() -> Iterator[Witness]:
        for name, check in checks_by_shown_name.items():
            yield from (witness.with_prefix(name) for witness in check.witnesses())

    # Workloads of one service may share a guarantee, which they assess from the same events.
    assessments_by_name = {row.name: row for check in checks.values() for row in check.guarantees}
    result = combine_results({name: check.result for name, check in checks.items()})
    return CheckResult(
        result=result,
        promise="no workload found a violation",
        figures=[*verdict_rows, *summary_figures(result)],
        violations=violations,
        undecided=undecided,
        low_confidence_reasons=list(dict.fromkeys(low_confidence_reasons)),
        write_plots=write_plots,
        sections=lambda page: [check.sections(page) for check in checks.values()],
        witnesses=witnesses,
        lost_writes=[write for check in checks.values() for write in check.lost_writes],
        guarantees=list(assessments_by_name.values()),
        situations=sum((Counter(check.situations) for check in checks.values()), Counter()),
    )


def combine_results(results_by_name: dict[str, Result]) -> CombinedResult:
    """Add up the counts of several workloads. They share one run, so faults and outages take the maximum."""
    results = list(results_by_name.values())
    linearizable = [result.linearizable for result in results if result.linearizable is not None]
    return CombinedResult(
        verdict=worst_verdict(result.verdict for result in results),
        operations=sum(result.operations for result in results),
        acknowledged=sum(result.acknowledged for result in results),
        unknown=sum(result.unknown for result in results),
        failed=sum(result.failed for result in results),
        acknowledged_lost=sum(result.acknowledged_lost for result in results),
        acknowledged_unverified=sum(result.acknowledged_unverified for result in results),
        linearizable=all(linearizable) if linearizable else None,
        keys_checked=sum(result.keys_checked for result in results),
        faults=max(result.faults for result in results),
        max_unavailable_ms=max(result.max_unavailable_ms for result in results),
        unavailable_p99_ms=max(result.unavailable_p99_ms for result in results),
        seed=results[0].seed,
        history=results[0].history,
        weak=any(result.weak for result in results),
        loads=results_by_name,
    )
