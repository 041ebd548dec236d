"""Runs many workloads in groups, one experiment after the other, and gives one verdict. This is `chaos run all`.

All workloads at once would saturate a small host. Leases then lapse and probes miss their occasions, so the run would
test the host instead of the cluster.

Each group has the results of an ordinary experiment, in a folder that is named after its workloads. The history of
the whole run is only a header, whose option `groups` lists those folders.
"""

import math
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.catalog import fault_named
from tenfold.chaos.selftest.checkers.cluster import CLUSTER_GUARANTEES
from tenfold.chaos.selftest.checkers.guarantees import merge_assessments
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress, Result, summary_figures, verdict_for
from tenfold.chaos.selftest.checkers.situations import situation_figures
from tenfold.chaos.selftest.experiment import HISTORY, REPORT, Options, Outcome, write_options
from tenfold.chaos.selftest.experiment.forecast import CHECKING
from tenfold.chaos.selftest.history import Header, HistoryError, Recorder, make_header, read_history
from tenfold.chaos.selftest.progress import Notice, Phase, Setup
from tenfold.chaos.selftest.report.groups_page import write_groups_reports
from tenfold.chaos.selftest.service import load_service, services_of
from tenfold.chaos.selftest.verdict import (
    CombinedResult,
    check_history,
    claiming_only_exercised,
    combine_results,
    guarantees_of,
    unmet_requirements,
)
from tenfold.chaos.selftest.workloads.registry import load_spec

GROUPS = "groups"
GROUP_SIZE_MAX = 3
WORKLOAD_RATE_PER_S = 60
"""At the usual rate, three workloads saturate two cores."""
OVERHEAD_S = 100.0
"""About how long an average group takes to start, to finish its last faults and repairs, and to be checked."""

RunExperiment = Callable[[Options, Path, Progress], Awaitable[Outcome]]


def plan_groups(options: Options) -> dict[str, Options]:
    """Return the experiment of each group, by the name of its folder."""
    groups = {}
    for number, workloads in enumerate(_deal(options.workloads)):
        groups["-".join(workloads)] = msgspec.structs.replace(
            options,
            workloads=workloads,
            faults=_faults_for(workloads, options.faults),
            seed=options.seed + number,  # On a running cluster, this also keeps the groups' keys apart.
            rate=options.rate or WORKLOAD_RATE_PER_S * len(workloads),
            require=(),
        )
    return groups


def _deal(workloads: Sequence[str]) -> list[tuple[str, ...]]:
    """Start a group with each heavy workload, and add the others to whichever group is smallest."""
    groups = [[name] for name in workloads if load_spec(name).is_heavy]
    for group in groups:
        if (same_service := f"append_{group[0]}") in workloads:  # Elsewhere it would start those processes again.
            group.append(same_service)
    placed = {name for group in groups for name in group}
    groups += [[] for _ in range(math.ceil(len(workloads) / GROUP_SIZE_MAX) - len(groups))]
    for name in workloads:
        if name not in placed:
            min(groups, key=len).append(name)
    return [tuple(reversed(group)) for group in groups]  # Some heavy workloads work as soon as they are opened.


def _faults_for(workloads: Sequence[str], faults: Sequence[str]) -> tuple[str, ...]:
    """Adapt the faults so that every guarantee of the workloads can have its occasion."""
    unsuitable = ["clock"] if any(load_service(name).needs_true_clocks for name in services_of(workloads)) else []
    needed = [name for guarantee in guarantees_of(workloads).values() for name in guarantee.faults.split(",")]
    allows_rounds = any(fault_named(name).rounds for name in faults)  # A running cluster does not.
    added = [name for name in needed if allows_rounds and fault_named(name).rounds]
    return tuple(name for name in dict.fromkeys([*faults, *added]) if name not in unsuitable)


async def run_in_groups(run: RunExperiment, options: Options, directory: Path, progress: Progress) -> Outcome:
    """Run each group with `run`, and write the results to `directory`. A group that does not heal is the last."""
    groups = plan_groups(options)
    minutes = math.ceil(len(groups) * (options.duration_s + OVERHEAD_S) / 60)
    progress(
        Notice(f"{len(options.workloads)} workloads run in {len(groups)} groups, which takes about {minutes} minutes")
    )
    write_options(options, directory)
    header = make_header(options.seed, msgspec.to_builtins(options) | {GROUPS: list(groups)}, cluster={})
    Recorder(directory / HISTORY, header).close()
    recovery_error = ""
    for number, (name, group) in enumerate(groups.items(), 1):
        (directory / name).mkdir()
        later_s = (len(groups) - number) * (options.duration_s + OVERHEAD_S)
        check, recovery_error = await run(group, directory / name, partial(_report_in_group, progress, later_s))
        progress(Notice(f"group {number} of {len(groups)} ({', '.join(group.workloads)}): {check.result.verdict}"))
        if recovery_error:
            break
    return Outcome(check_grouped_run(directory, progress), recovery_error)


def _report_in_group(progress: Progress, later_s: float, line: str) -> None:
    """Pass a line on. The time that is left after a phase includes `later_s` for the remaining groups."""
    later_groups = Phase("the remaining groups", later_s, timed_s=later_s)
    if isinstance(line, Phase):
        line = line.followed_by(later_groups)
    progress(str(line) if isinstance(line, Setup) else line)


def check_grouped_run(directory: Path, progress: Progress) -> CheckResult:
    """Check the groups that have run in `directory`, and write the reports of the whole run."""
    progress(Phase("combining the results of the groups", CHECKING.expected_s))
    path = directory / HISTORY
    header = read_history(path).header
    checks = _check_each_group(header, path)
    check = _combine_groups(header, path, checks)
    write_groups_reports(directory / REPORT, check, checks)
    return check


def check_groups(header: Header, path: Path) -> CheckResult:
    """Check the groups that the history at `path` lists. Raises HistoryError and OSError."""
    return _combine_groups(header, path, _check_each_group(header, path))


def _check_each_group(header: Header, path: Path) -> dict[str, CheckResult]:
    checks = {}
    for name in header.options[GROUPS]:
        if (group_path := path.parent / name / HISTORY).exists():
            try:
                checks[name] = check_history(read_history(group_path), group_path)
            except HistoryError as error:
                raise HistoryError(1, f"the group {group_path}: {error}") from None
    if not checks:
        raise HistoryError(1, "none of its groups has a history in the folders beside it")
    return checks


def _combine_groups(header: Header, path: Path, checks: dict[str, CheckResult]) -> CheckResult:
    results: dict[str, Result] = {}
    situations = Counter[Situation]()
    for name, check in checks.items():
        results |= check.result.loads if isinstance(check.result, CombinedResult) else {name: check.result}
        situations.update(check.situations)
    guarantees = merge_assessments(row for check in checks.values() for row in check.guarantees)
    violations = [f"{line} (group {name})" for name, check in checks.items() for line in check.violations]
    undecided = [f"{line} (group {name})" for name, check in checks.items() for line in check.undecided]
    undecided += [f"the group {name} did not run" for name in header.options[GROUPS] if name not in checks]
    undecided += unmet_requirements(guarantees, header.options.get("require", ()))
    result = msgspec.structs.replace(
        combine_results(results),
        verdict=verdict_for(violations, undecided),
        faults=sum(check.result.faults for check in checks.values()),
        seed=header.seed,
        history=str(path),
    )
    combined = CheckResult(
        result=result,
        promise="no workload found a violation",
        figures=[*summary_figures(result), *situation_figures(situations)],
        violations=violations,
        undecided=undecided,
        low_confidence_reasons=[line for check in checks.values() for line in check.low_confidence_reasons],
        faults_not_run=sorted({fault for check in checks.values() for fault in check.faults_not_run}),
        guarantees=sorted(guarantees, key=lambda row: (row.name in CLUSTER_GUARANTEES, row.name.partition("-")[0])),
        ended_early=any(check.ended_early for check in checks.values()),
        situations=situations,
        workloads={name: result for check in checks.values() for name, result in check.workloads.items()},
        settings=next(iter(checks.values())).settings,
        outages=[msgspec.structs.replace(one, group=name) for name, check in checks.items() for one in check.outages],
        groups=checks,
    )
    return claiming_only_exercised(combined)
