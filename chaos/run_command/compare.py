"""Runs the variants of `tenfold chaos run` in turns, which spreads any drift in the host's speed over all of them."""

import asyncio
import time
from functools import partial
from pathlib import Path
from statistics import mean

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline
from tenfold.chaos.run_command.comparison import Comparison, Series
from tenfold.chaos.run_command.progress_display import ProgressDisplay
from tenfold.chaos.run_command.run import create_results, report_junit, reserving_violation_code
from tenfold.chaos.selftest import experiment
from tenfold.chaos.selftest.checkers.result import Progress
from tenfold.chaos.selftest.experiment.forecast import starting_phase
from tenfold.chaos.selftest.experiment.open_files import OutOfFiles
from tenfold.chaos.selftest.progress import Notice, Phase
from tenfold.chaos.selftest.workloads.requirements import require_programs
from tenfold.client.cli.output import Exit, Output, fail, note
from tenfold.cluster.errors import invalid
from tenfold.cluster.remote.target import target_in_environment

REPEATS = 3


class _Turns:
    def __init__(self, comparison: Comparison) -> None:
        """Plan every run before any starts. Raises InvalidArgument."""
        self._comparison = comparison
        first_seed = comparison.series[0].options.seed
        seeds = range(first_seed, first_seed + (comparison.arguments.repeat or REPEATS))
        self._turns = [(one, comparison.options_of(one, seed)) for seed in seeds for one in comparison.series]
        self._durations_s: list[float] = []

    @property
    def tally(self) -> str:
        return f"{len(self._durations_s)} of {len(self._turns)} runs"

    async def run_all(self, directory: Path, progress: Progress) -> None:
        for position, (variant, options) in enumerate(self._turns, 1):
            title = f"run {position} of {len(self._turns)}, {variant.label}"
            expected_s = mean(self._durations_s) if self._durations_s else starting_phase(options).remaining_s
            later_s = (len(self._turns) - position) * expected_s
            started_at = time.monotonic()
            await self._run_one(variant, options, directory, partial(_report_in_turn, progress, title, later_s))
            self._durations_s.append(time.monotonic() - started_at)
            progress(Notice(f"{title}, seed {options.seed}: {variant.runs[-1].verdict}"))

    async def _run_one(self, variant: Series, options: experiment.Options, directory: Path, progress: Progress) -> None:
        comparison = self._comparison
        folder = comparison.create_next_folder(variant, directory)
        try:
            check, recovery_error = await experiment.run(options, folder, progress)
        except OutOfFiles:  # The history may show violations that only this has caused.
            raise
        except Exception, asyncio.CancelledError:
            if (folder / experiment.HISTORY).exists():  # Its figures are incomplete, but a violation counts.
                comparison.add_check(variant, folder, experiment.check_run(folder, progress, ClusterTimeline()))
            raise
        comparison.add_run(variant, folder, check)
        if recovery_error:
            comparison.exit_codes.append(Exit.NEVER_HEALED)
            note(f"error: the cluster never healed: {recovery_error} (cluster-recovers); its files are in {folder}")


def _report_in_turn(progress: Progress, title: str, later_s: float, line: str) -> None:
    """Pass a line on. A phase gets the title of its run, and `later_s` for the runs that follow."""
    if isinstance(line, Phase):
        line = line.with_prefix(title).followed_by(Phase("the remaining runs", later_s, timed_s=later_s))
    progress(line)


async def compare(comparison: Comparison, output: Output) -> int:
    """Run and compare the variants, and return the exit code of the worst verdict."""
    arguments, first = comparison.arguments, comparison.series[0].options
    if arguments.directory is not None or target_in_environment():
        raise invalid("dir", "a comparison needs temporary clusters; omit --dir, and unset TENFOLD_ADDRESS")
    turns = _Turns(comparison)
    with reserving_violation_code():
        directory = create_results(first, arguments)
        require_programs(first.workloads, directory)
        for text in comparison.notes:
            note(text)
        try:
            with ProgressDisplay(verbose=arguments.verbose) as display:
                await turns.run_all(directory, display.report)
        except OutOfFiles as error:
            fail(Exit.CRASH, str(error.strerror))
        except (Exception, asyncio.CancelledError) as error:
            if all(variant.runs for variant in comparison.series):
                comparison.notes.append(f"The comparison ended early, after {turns.tally}.")
                comparison.publish(directory, output, has_ended_early=True)
            if Exit.FAILED not in comparison.exit_codes:
                raise
            report_junit(arguments, comparison.checks)
            reason = "interrupted" if isinstance(error, asyncio.CancelledError) else f"a run ended early: {error!r}"
            fail(Exit.FAILED, f"{reason}; {comparison.describe_worst()}")
        report_junit(arguments, comparison.checks)
        return comparison.finish(directory, output)
