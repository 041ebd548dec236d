"""Runs the variants of `tenfold chaos run` in turns, and reports their comparison.

The n-th runs of all variants have the same seed, and so the same workload and schedule of faults. Taking turns spreads
any drift in the host's speed over all variants.
"""

import asyncio
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import mean

import msgspec

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.base.run_directory import to_directory_name
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS
from tenfold.chaos.run_command.arguments import RunArguments, to_options
from tenfold.chaos.run_command.progress_display import ProgressDisplay
from tenfold.chaos.run_command.run import create_results, report_junit, reserving_violation_code, with_timeline
from tenfold.chaos.run_command.variants import Choice
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.checkers.result import CheckResult, Progress
from tenfold.chaos.selftest.experiment.forecast import starting_phase
from tenfold.chaos.selftest.experiment.open_files import OutOfFiles
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.selftest.progress import Notice, Phase
from tenfold.chaos.selftest.verdict import EXIT_CODES, has_only_failed_to_recover
from tenfold.chaos.selftest.workloads.requirements import require_programs
from tenfold.chaos.variants import report
from tenfold.chaos.variants.results import Results, Variant
from tenfold.chaos.variants.runs import Run, run_folder, summarize_run
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import invalid
from tenfold.cluster.remote.target import target_in_environment

REPEATS = 3
EXITS_WORST_FIRST = (Exit.FAILED, Exit.NEVER_HEALED, Exit.UNKNOWN, Exit.OK)


@dataclass
class _Series:
    """A variant while it runs. Its `folder` is empty if it is the only one."""

    choice: Choice
    label: str
    folder: str
    options: list[experiment.Options]
    """Those of each run."""
    runs: list[Run] = field(default_factory=list)


class _Turns:
    """Runs the variants, and keeps what each run has found."""

    def __init__(self, series: Sequence[_Series], directory: Path) -> None:
        self._turns = [(variant, number) for number in range(len(series[0].options)) for variant in series]
        self._directory = directory
        self._durations_s: list[float] = []
        self.checks: dict[str, CheckResult] = {}
        """By the label of the run. They include that of a run that ended early."""
        self.exit_codes: list[int] = []

    @property
    def tally(self) -> str:
        return f"{len(self._durations_s)} of {len(self._turns)} runs"

    async def run_all(self, progress: Progress) -> None:
        for position, (variant, number) in enumerate(self._turns, 1):
            title = f"run {position} of {len(self._turns)}, {variant.label}"
            later_s = (len(self._turns) - position) * self._expected_s(variant.options[number])
            started_at = time.monotonic()
            run = await self._run_one(variant, number, partial(_report_in_turn, progress, title, later_s))
            self._durations_s.append(time.monotonic() - started_at)
            variant.runs.append(run)
            progress(Notice(f"{title}, seed {run.seed}: {run.verdict}"))

    def _expected_s(self, options: experiment.Options) -> float:
        return mean(self._durations_s) if self._durations_s else starting_phase(options).remaining_s

    async def _run_one(self, variant: _Series, number: int, progress: Progress) -> Run:
        directory = self._directory / variant.folder / run_folder(number + 1)
        directory.mkdir(parents=True)
        label = f"{variant.folder}.{directory.name}".removeprefix(".")
        try:
            check, recovery_error = await experiment.run(variant.options[number], directory, progress)
        except OutOfFiles:  # The history may show violations that only this has caused.
            raise
        except Exception, asyncio.CancelledError:
            if (directory / experiment.HISTORY).exists():  # Its figures are incomplete, but a violation counts.
                self._keep(label, experiment.check_run(directory, progress, ClusterTimeline()), directory)
            raise
        self._keep(label, check, directory, recovery_error)
        return summarize_run(directory, read_history(directory / experiment.HISTORY), check)

    def _keep(self, label: str, check: CheckResult, directory: Path, recovery_error: str = "") -> None:
        self.checks[label] = check
        code = Exit.NEVER_HEALED if has_only_failed_to_recover(check) else EXIT_CODES[check.result.verdict]
        self.exit_codes += [code, Exit.NEVER_HEALED] if recovery_error else [code]
        if recovery_error:
            note(f"error: the cluster never healed: {recovery_error} (cluster-recovers); its files are in {directory}")


def _report_in_turn(progress: Progress, title: str, later_s: float, line: str) -> None:
    """Pass a line on. A phase gets the title of its run, and `later_s` for the runs that follow."""
    if isinstance(line, Phase):
        line = line.with_prefix(title).followed_by(Phase("the remaining runs", later_s, timed_s=later_s))
    progress(line)


def _plan_runs(options: experiment.Options, first_seed: int, count: int) -> list[experiment.Options]:
    nodes = [f"n{number}" for number in range(1, options.nodes + 1)]
    seeded = (msgspec.structs.replace(options, seed=first_seed + number) for number in range(count))
    return [with_timeline(own, nodes, options.zones[: options.nodes]) for own in seeded]


def _plan(varied: str | None, variants: Sequence[tuple[Choice, RunArguments]]) -> list[_Series]:
    """Check the options of every variant before any runs. Raises InvalidArgument."""
    _, arguments = variants[0]
    if arguments.directory is not None or target_in_environment():
        raise invalid(
            varied or "repeat", "a comparison needs temporary clusters; omit --dir, and unset TENFOLD_ADDRESS"
        )
    if arguments.in_groups:
        raise invalid(varied or "repeat", "`all` cannot be compared; name some of its workloads with --workload")
    series: list[_Series] = []
    for choice, arguments in variants:
        options = msgspec.structs.replace(to_options(arguments), is_variant=varied is not None)
        first_seed = series[0].options[0].seed if series else options.seed
        runs = _plan_runs(options, first_seed, arguments.repeat or REPEATS)
        label = f"{varied.replace('_', ' ').replace('ttl', 'TTL')} {choice.value}" if varied else "all runs"
        series.append(_Series(choice, label, to_directory_name(label.lower()) if varied else "", runs))
    if len({variant.folder for variant in series}) < len(series):
        raise invalid(varied or "repeat", "two values differ only in case or punctuation, so their folders would not")
    return series


async def compare(varied: str | None, variants: Sequence[tuple[Choice, RunArguments]], output: Output) -> int:
    """Run and compare the variants, and return the exit code of the worst verdict."""
    series = _plan(varied, variants)
    _, arguments = variants[0]
    notes = [variant.choice.note for variant in series if variant.choice.note]
    if varied == "lock_ttl" and not any(entry.kind in TIMED_HOLDER_FAULTS for entry in series[0].options[0].timeline):
        notes.append("The wait for a lock is measured only if the timeline of an experiment file hits a holder.")
    if varied == "leaders" and not series[0].options[0].topology.round_trips:
        notes.append("The zones are at no distance from each other, so any may as well lead; use --zone-rtt.")
    with reserving_violation_code():
        directory = create_results(series[0].options[0], arguments)
        require_programs(series[0].options[0].workloads, directory)
        turns = _Turns(series, directory)
        for text in notes:
            note(text)
        try:
            with ProgressDisplay(verbose=arguments.verbose) as display:
                await turns.run_all(display.report)
        except OutOfFiles as error:
            fail(Exit.CRASH, str(error.strerror))
        except (Exception, asyncio.CancelledError) as error:
            if all(variant.runs for variant in series):
                notes.append(f"The comparison ended early, after {turns.tally}.")
                unfinished = [Verdict.UNKNOWN, *(check.result.verdict for check in turns.checks.values())]
                _publish(Results(_to_variants(series), varied, notes, unfinished), directory, output)
            if Exit.FAILED not in turns.exit_codes:
                raise
            report_junit(arguments, turns.checks)
            reason = "interrupted" if isinstance(error, asyncio.CancelledError) else f"a run ended early: {error!r}"
            fail(Exit.FAILED, f"{reason}; {_describe_worst(turns.checks)}")
        report_junit(arguments, turns.checks)
        _publish(Results(_to_variants(series), varied, notes), directory, output)
    if reason := _describe_worst(turns.checks):
        note(f"error: {reason}")
    return min(turns.exit_codes, key=EXITS_WORST_FIRST.index)


def _describe_worst(checks: dict[str, CheckResult]) -> str:
    """Return the first violation of any run, or else the first open question, or ""."""
    findings = [(label, check, line) for label, check in checks.items() for line in check.violations]
    findings += [(label, check, line) for label, check in checks.items() for line in check.undecided]
    return next((f"verdict {check.result.verdict} in {label}: {line}" for label, check, line in findings), "")


def _to_variants(series: Sequence[_Series]) -> list[Variant]:
    return [Variant(variant.label, variant.choice.value, variant.runs) for variant in series]


def _publish(results: Results, directory: Path, output: Output) -> None:
    page = directory / report.PAGE
    report.write_page(page, results)
    report.write_markdown(directory / report.MARKDOWN, results)
    output.report(results.to_document() | {"page": str(page)}, report.render_text(results, page))
