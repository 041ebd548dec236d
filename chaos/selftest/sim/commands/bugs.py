"""`tenfold sim bugs`: injects each planted bug in turn and checks that some seed finds it.

A planted bug is a deliberate mistake that is patched into the production code. A seed determines one simulated run. A
bug counts as found when a seed fails with the bug and passes without it. A run fails if an oracle (a checker of an
invariant) reports a violation, or if the cluster does not recover after the faults.

The seed that `bug_seeds.py` has recorded for a bug runs first.

Each seed has a fault profile, a mix of related faults, and a bug may name the profile that suits it. Seeds of that
profile are preferred, which only makes the search faster; `--from-one` turns that off.

The simulator is imported inside the functions so that `tenfold --help` starts quickly.
"""

import asyncio
import math
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import count, islice
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.sim.bug_seeds import Record, digest_of_code, read_records, write_records
from tenfold.client.cli.output import Exit, Output, note
from tenfold.cluster.errors import invalid

if TYPE_CHECKING:
    from tenfold.chaos.selftest.bugs.patch import Bug
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.run import Options, SeedResult

DURATION_S = 12.0
"""For how many simulated seconds each run injects faults."""
LONG_DURATION_S = 20.0
"""The same for a bug that needs a fault to outlast the time in which a shard must answer."""
FAILING_VERDICTS = frozenset({Verdict.VIOLATION, Verdict.NEVER_CONVERGED})
SECONDS_MAX = 3600.0
JOBS_MAX = 64
OTHERS_EVERY = 4
"""If a bug names a fault profile, one in this many seeds still comes from the other profiles."""
REASON_CHARACTERS_MAX = 200
LOCATION_CHARACTERS_MAX = 100
PATCH_PATH = re.compile(r"chaos/selftest/bugs/|/(services|checks)/[\w/]+/bugs\.py")
"""Matches the files that contain planted bugs."""


class Finding(msgspec.Struct):
    """The result of the search for one bug, as `--json` prints it.

    `what` describes the bug, and `seconds` is the search time. `seed` is the seed that found it, `reason` is the first
    violation of that run, and `oracle` names the checker that reported it. If the bug was not found, `seed` is None
    and the other two are empty. `tried` counts the seeds of the search. `stale` says what is wrong with the bug's
    recorded seed, if anything.
    """

    name: str
    what: str
    found: bool = False
    seed: int | None = None
    seconds: float = 0.0
    oracle: str = ""
    reason: str = ""
    tried: int = 0
    stale: str = ""


def bugs(
    output: Output,
    only: Annotated[
        str, typer.Option(metavar="NAMES", help="Search only for these comma-separated bugs. Default: all.")
    ] = "",
    seconds: Annotated[
        float,
        typer.Option(
            help="Search for each bug for this many seconds: CPU time with one job, real time with several.",
            min=1.0,
            max=SECONDS_MAX,
        ),
    ] = 60.0,
    jobs: Annotated[
        int, typer.Option(help="Run this many seeds in parallel, each in its own process.", min=1, max=JOBS_MAX)
    ] = 1,
    from_one: Annotated[
        bool,
        typer.Option(
            "--from-one",
            help="Try the seeds in order from 1 instead of the recorded seed and the bug's fault profile.",
        ),
    ] = False,
    check: Annotated[
        bool,
        typer.Option("--check", help="Run only each bug's recorded seed, and exit with 1 if one is stale or missing."),
    ] = False,
    record: Annotated[
        bool,
        typer.Option(
            "--record", help="Save each bug's seed and check in the source tree. The same command resumes the work."
        ),
    ] = False,
) -> int:
    """Check that the simulator finds deliberately injected bugs.

    Each bug in the catalogue is patched into the code in turn. Its recorded seed runs first. If that is stale, the
    command says so, and other seeds run until one fails. The exit code is 1 if a bug was not found.
    """
    if check and (record or from_one):
        raise invalid("check", "it runs only recorded seeds, so it cannot be combined with --record or --from-one")
    if record and from_one:
        raise invalid("record", "it resumes the usual order of seeds, so it cannot be combined with --from-one")
    selected = select_bugs(only)
    records = read_records()
    code = digest_of_code() if record else None
    findings: list[Finding] = []
    baseline = Baseline()
    for bug in selected:
        known = records.get(bug.name, Record())
        if from_one:
            finding = search(bug, count(1), seconds, jobs=jobs, baseline=baseline)
        elif known.seed is not None and known.code == code:
            finding = Finding(bug.name, bug.description, found=True, seed=known.seed, oracle=known.check)
        else:
            finding = try_recorded_seed(bug, known, baseline)
            if finding.stale:
                note(f"{bug.name}: {'stale: ' if known.seed is not None else ''}{finding.stale}")
            skipped = known.tried if record else 0
            if not finding.found and not check:
                seeds = islice(seeds_in_search_order(bug.profile), skipped, None)
                searched = search(bug, seeds, seconds, jobs=jobs, baseline=baseline)
                finding = msgspec.structs.replace(searched, stale=finding.stale)
            if code is not None:
                tried = 0 if finding.found else skipped + finding.tried
                _save(bug.name, Record(finding.seed, finding.oracle, tried, code))
        findings.append(finding)
        outcome = f"seed {finding.seed}, {finding.oracle}" if finding.found else "NOT FOUND"
        note(f"{bug.name}: {outcome}, {finding.seconds:.1f} s")
    _print_findings(output, findings, is_recorded=record)
    return Exit.OK if all(finding.found and not (check and finding.stale) for finding in findings) else Exit.FAILED


def _save(name: str, record: Record) -> None:
    """Write one bug's record, and drop those of bugs that no longer exist."""
    from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE

    try:
        write_records({known: row for known, row in (read_records() | {name: record}).items() if known in CATALOGUE})
    except OSError as error:
        raise invalid("record", f"{error.filename}: {error.strerror}") from None


def _print_findings(output: Output, findings: Sequence[Finding], *, is_recorded: bool) -> None:
    """Print a table with one row for each bug, or the same as JSON."""
    missing = [finding.name for finding in findings if not finding.found]
    found_count = len(findings) - len(missing)
    footer = f"{found_count} of {len(findings)} found"
    if missing:
        footer += f"; missing: {', '.join(missing)}"
    if not is_recorded and (stale := [finding.name for finding in findings if finding.stale]):
        footer += f"\nrecord new seeds with: tenfold sim bugs --record --only {','.join(stale)}"
    document = {"bugs": msgspec.to_builtins(findings), "found": found_count, "of": len(findings)}
    columns = ("bug", "description", "found", "seed", "seconds", "checker")
    rows = [
        (row.name, row.what, "yes" if row.found else "NO", row.seed or "", row.seconds, row.oracle) for row in findings
    ]
    output.table(document, columns, rows, footer)


def select_bugs(only: str) -> list[Bug]:
    """Return the bugs named in `only`, or all if it is empty, in catalogue order. Raises InvalidArgument.

    All does not include a bug in the core that only the workload of an absent extension exposes.
    """
    from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
    from tenfold.chaos.selftest.workloads.registry import workloads_with

    names = [name for name in only.split(",") if name]
    if unknown := [name for name in names if name not in CATALOGUE]:
        raise invalid("only", f"{unknown[0]!r} is not one of {', '.join(CATALOGUE)}")
    if only and not names:
        raise invalid("only", f"the list is empty; choose from {', '.join(CATALOGUE)}")
    if names:
        return [bug for bug in CATALOGUE.values() if bug.name in names]
    workloads = {"", *workloads_with("workload"), *workloads_with("simulation")}
    if omitted := [bug.name for bug in CATALOGUE.values() if bug.workload not in workloads]:
        note(f"these bugs are left out, because their workloads are not installed: {', '.join(omitted)}")
    return [bug for bug in CATALOGUE.values() if bug.name not in omitted]


class Baseline:
    """Runs cases on the unmodified code, and caches the results."""

    def __init__(self) -> None:
        self._passes: dict[Options, bool] = {}

    def passes(self, case: Case) -> bool:
        """Return whether the case passes without its bug."""
        from tenfold.chaos.selftest.sim.jobs import run_in_worker

        if case.options not in self._passes:
            clean = msgspec.structs.replace(case, bug="")
            # With several jobs, this thread is already running an event loop.
            result = run_in_worker(clean) if asyncio._get_running_loop() else clean.run()
            self._passes[case.options] = result.verdict == Verdict.OK
            if result.verdict != Verdict.OK:
                note(
                    f"seed {result.seed} also fails without the injected bug: {_summarise_first_reason(result.reasons)}"
                )
        return self._passes[case.options]


def search(bug: Bug, seeds: Iterable[int], seconds: float, *, jobs: int = 1, baseline: Baseline) -> Finding:
    """Run seeds until one finds the bug or `seconds` are used up: CPU time with one job, real time with several.

    A failing seed counts only if `baseline` says that it passes without the bug. Raises AssertionError if the bug's
    patch no longer fits the code.
    """
    from tenfold.chaos.selftest.sim.jobs import run_cases

    clock = time.process_time if jobs == 1 else time.monotonic
    started = clock()
    finding = Finding(bug.name, bug.description)
    baseline_s = 0.0  # time spent on the unmodified code, which does not count as search time

    def cases() -> Iterator[Case]:
        """Yield a case for each seed until one has failed or the time is used up."""
        for seed in seeds:
            if finding.found or clock() - started - baseline_s >= seconds:
                return
            yield case_for(seed, bug)

    def on_result(case: Case, result: SeedResult) -> None:
        """Keep the first failing result whose seed passes without the bug."""
        nonlocal baseline_s
        finding.tried += 1
        if result.verdict not in FAILING_VERDICTS or finding.found:
            return
        check_patch(bug, result.reasons)
        baseline_started = clock()
        if baseline.passes(case):
            finding.found, finding.seed = True, result.seed
            finding.oracle = result.failed_guarantee or str(result.failure_kind or "")
            finding.reason = _summarise_first_reason(result.reasons)
        baseline_s += clock() - baseline_started

    run_cases(cases(), jobs, on_result)
    finding.seconds = round(clock() - started - baseline_s, 1)
    return finding


def try_recorded_seed(bug: Bug, record: Record, baseline: Baseline) -> Finding:
    """Run only the recorded seed. The finding is `stale` unless that finds the bug with the recorded check."""
    if record.seed is None:
        return Finding(bug.name, bug.description, stale="no seed is recorded")
    finding = search(bug, [record.seed], math.inf, baseline=baseline)
    if not finding.found:
        finding.stale = f"the recorded seed {record.seed} no longer finds it"
    elif not record.check:
        finding.stale = "no check is recorded"
    elif finding.oracle != record.check:
        finding.stale = f"in the recorded seed {record.seed}, {finding.oracle!r} reports it instead of {record.check!r}"
    return finding


def seeds_in_search_order(profile: str) -> Iterator[int]:
    """Yield every seed exactly once, favouring the seeds of `profile`. If that is empty, yield them in order."""
    from tenfold.chaos.selftest.sim.faults.profiles import profile_for_seed

    hinted = (seed for seed in count(1) if profile_for_seed(seed).name == profile)
    others = (seed for seed in count(1) if profile_for_seed(seed).name != profile)
    for turn in count(1):
        takes_hinted = bool(profile) and turn % OTHERS_EVERY != 0
        yield next(hinted if takes_hinted else others)


def case_for(seed: int, bug: Bug) -> Case:
    """Return the case that runs a seed with the bug's faults and workload."""
    from tenfold.chaos.nemesis.catalog import FAULTS
    from tenfold.chaos.selftest.sequences.guarantee import CONFORMS, FAULT_TRANSPARENT
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.commands.settings import fault_names
    from tenfold.chaos.selftest.sim.faults.schedule import HIDE_PROMOTION, expand_groups
    from tenfold.chaos.selftest.sim.faults.staged import failovers_for
    from tenfold.chaos.selftest.sim.run import SEQUENCES_DURATION_S_MAX, Options

    kinds = expand_groups(fault_names(bug.faults))
    has_long_fault = HIDE_PROMOTION.name in kinds or any(kind in FAULTS and FAULTS[kind].is_long for kind in kinds)
    duration_s = LONG_DURATION_S if has_long_fault else DURATION_S
    options = Options(seed=seed, duration_s=duration_s, kinds=kinds, workload=bug.workload)
    if bug.found_by:
        options = msgspec.structs.replace(options, workload=bug.found_by.partition("-")[0])
        if bug.found_by.endswith((CONFORMS, FAULT_TRANSPARENT)):
            options = msgspec.structs.replace(options, duration_s=SEQUENCES_DURATION_S_MAX).for_sequences()
        else:
            options = msgspec.structs.replace(options, failovers=failovers_for(kinds), guarantee=bug.found_by)
            options = options.for_scenarios()
    return Case(options, bug.name)


def check_patch(bug: Bug, reasons: Sequence[str]) -> None:
    """Raise AssertionError if a run's failure shows that the bug's patch no longer matches the production code.

    `reasons` are the failure messages of the run. The sign of a stale patch is a stack trace that passes through
    a module of planted bugs, and ends in an error about a missing name or a wrong signature.
    """
    for reason in reasons:
        last_line = reason.rstrip().rpartition("\n")[2]
        is_interface_error = last_line.startswith(("TypeError", "AttributeError", "NameError", "ImportError"))
        is_in_patch = PATCH_PATH.search(reason)
        assert not (is_interface_error and is_in_patch), f"the patch of {bug.name} does not fit the code: {reason}"


def _summarise_first_reason(reasons: Sequence[str]) -> str:
    """Return the first failure message of a run as one shortened line, or "" if there is none.

    A message with a stack trace is reduced to where it happened (the text before its first colon) and its last line.
    """
    if not reasons:
        return ""
    head, _, rest = reasons[0].partition("\n")
    last_line = rest.rstrip().rpartition("\n")[2]
    if not last_line:
        return head[:REASON_CHARACTERS_MAX]
    location, _, _ = head.partition(":")
    return f"{location[:LOCATION_CHARACTERS_MAX]}: {last_line[:REASON_CHARACTERS_MAX]}"
