"""`tenfold sim bugs`: injects each planted bug in turn and checks that some seed finds it.

A planted bug is a deliberate mistake that is patched into the production code. A seed determines one simulated run. A
bug counts as found when a seed fails with the bug and passes without it. A run fails if an oracle (a checker of an
invariant) reports a violation, or if the cluster does not recover after the faults.

Each seed has a fault profile, a mix of related faults, and a bug may name the profile that suits it. Seeds of that
profile are preferred, which only makes the search faster; `--from-one` turns that off.

The simulator is imported inside the functions so that `tenfold --help` starts quickly.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Sequence
from itertools import count
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from tenfold.chaos.base.verdicts import Verdict
from tenfold.client.cli.output import Exit, Output, note
from tenfold.cluster.errors import invalid

if TYPE_CHECKING:
    from tenfold.chaos.selftest.bugs.patch import Bug
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.run import SeedResult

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
PATCH_PATH = re.compile(r"chaos/selftest/(bugs/|services/[\w/]+/bugs\.py)")
"""Matches the files that contain planted bugs."""


class Finding(msgspec.Struct):
    """The result of the search for one bug, as `--json` prints it.

    `what` describes the bug, and `seconds` is the search time. `seed` is the seed that found it, `reason` is the first
    violation of that run, and `oracle` names the checker that reported it. If the bug was not found, `seed` is None
    and the other two are empty.
    """

    name: str
    what: str
    found: bool
    seed: int | None
    seconds: float
    oracle: str
    reason: str


def bugs(
    output: Output,
    only: Annotated[str, typer.Option(help="Search only for these comma-separated bugs. Default: all.")] = "",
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
            help="Try the seeds in order from 1 instead of preferring the fault profile that suits the bug.",
        ),
    ] = False,
) -> int:
    """Check that the simulator finds deliberately injected bugs.

    Each bug in the catalogue is patched into the code in turn, and seeds run until one fails. The exit code is 1 if a
    bug was not found.
    """
    findings: list[Finding] = []
    baseline = Baseline()
    for bug in select_bugs(only):
        finding = search(bug._replace(profile="") if from_one else bug, seconds, jobs=jobs, baseline=baseline)
        findings.append(finding)
        outcome = f"seed {finding.seed}, {finding.oracle}" if finding.found else "NOT FOUND"
        note(f"{bug.name}: {outcome}, {finding.seconds:.1f} s")
    _print_findings(output, findings)
    return Exit.OK if all(finding.found for finding in findings) else Exit.FAILED


def _print_findings(output: Output, findings: Sequence[Finding]) -> None:
    """Print a table with one row for each bug, or the same as JSON."""
    missing = [finding.name for finding in findings if not finding.found]
    found_count = len(findings) - len(missing)
    footer = f"{found_count} of {len(findings)} found"
    if missing:
        footer += f"; missing: {', '.join(missing)}"
    document = {"bugs": msgspec.to_builtins(findings), "found": found_count, "of": len(findings)}
    columns = ("bug", "description", "found", "seed", "seconds", "checker")
    rows = [
        (row.name, row.what, "yes" if row.found else "NO", row.seed or "", row.seconds, row.oracle) for row in findings
    ]
    output.table(document, columns, rows, footer)


def select_bugs(only: str) -> list[Bug]:
    """Return the bugs named in `only`, or all if it is empty, in catalogue order. Raises InvalidArgument."""
    from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE

    names = [name for name in only.split(",") if name]
    if unknown := [name for name in names if name not in CATALOGUE]:
        raise invalid("only", f"{unknown[0]!r} is not one of {', '.join(CATALOGUE)}")
    if only and not names:
        raise invalid("only", f"the list is empty; choose from {', '.join(CATALOGUE)}")
    return [bug for bug in CATALOGUE.values() if not names or bug.name in names]


class Baseline:
    """Runs seeds on the unmodified code, and caches the results."""

    def __init__(self) -> None:
        self._passes: dict[tuple[int, str, str], bool] = {}  # by (seed, faults, workload)

    def passes(self, seed: int, bug: Bug) -> bool:
        """Return whether the seed passes without the bug, under the bug's faults and workload."""
        from tenfold.chaos.selftest.sim.jobs import run_in_worker

        key = (seed, bug.faults, bug.workload)
        if key not in self._passes:
            # Use a worker, because with several jobs this thread is already running an event loop.
            clean = run_in_worker(_case_for(seed, bug, with_bug=False))
            self._passes[key] = clean.verdict == Verdict.OK
            if not self._passes[key]:
                note(f"seed {seed} also fails without the injected bug")
        return self._passes[key]


def search(bug: Bug, seconds: float, *, jobs: int = 1, baseline: Baseline) -> Finding:
    """Run seeds until one finds the bug or `seconds` are used up: CPU time with one job, real time with several.

    A failing seed counts only if `baseline` says that it passes without the bug. Raises AssertionError if the bug's
    patch no longer fits the code.
    """
    from tenfold.chaos.selftest.sim.jobs import run_cases

    clock = time.process_time if jobs == 1 else time.monotonic
    started = clock()
    failures: list[SeedResult] = []  # `on_result` adds at most one, which ends the search
    baseline_s = 0.0  # time spent on the unmodified code, which does not count as search time

    def cases() -> Iterator[Case]:
        """Yield a case for each seed until one has failed or the time is used up."""
        for seed in seeds_in_search_order(bug.profile):
            if failures or clock() - started - baseline_s >= seconds:
                return
            yield _case_for(seed, bug)

    def on_result(case: Case, result: SeedResult) -> None:
        """Keep the first failing result whose seed passes without the bug."""
        nonlocal baseline_s
        if result.verdict not in FAILING_VERDICTS or failures:
            return
        check_patch(bug, result.reasons)
        baseline_started = clock()
        if baseline.passes(result.seed, bug):
            failures.append(result)
        baseline_s += clock() - baseline_started

    run_cases(cases(), jobs, on_result)
    search_s = round(clock() - started - baseline_s, 1)
    if not failures:
        return Finding(bug.name, bug.description, found=False, seed=None, seconds=search_s, oracle="", reason="")
    (failure,) = failures
    reason = _summarise_first_reason(failure.reasons)
    return Finding(
        bug.name,
        bug.description,
        found=True,
        seed=failure.seed,
        seconds=search_s,
        oracle=failure.failure_kind or "",
        reason=reason,
    )


def seeds_in_search_order(profile: str) -> Iterator[int]:
    """Yield every seed exactly once, favouring the seeds of `profile`. If that is empty, yield them in order."""
    from tenfold.chaos.selftest.sim.faults.profiles import profile_for_seed

    hinted = (seed for seed in count(1) if profile_for_seed(seed).name == profile)
    others = (seed for seed in count(1) if profile_for_seed(seed).name != profile)
    for turn in count(1):
        takes_hinted = bool(profile) and turn % OTHERS_EVERY != 0
        yield next(hinted if takes_hinted else others)


def _case_for(seed: int, bug: Bug, *, with_bug: bool = True) -> Case:
    """Return the case that runs a seed with the bug's faults and workload."""
    from tenfold.chaos.nemesis.catalog import FAULTS
    from tenfold.chaos.selftest.sim.case import Case
    from tenfold.chaos.selftest.sim.faults.schedule import expand_groups
    from tenfold.chaos.selftest.sim.run import Options

    kinds = expand_groups(bug.faults.split(","))
    has_long_fault = any(kind in FAULTS and FAULTS[kind].is_long for kind in kinds)
    duration_s = LONG_DURATION_S if has_long_fault else DURATION_S
    options = Options(seed=seed, duration_s=duration_s, kinds=kinds, workload=bug.workload)
    return Case(options, bug.name if with_bug else "")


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
