"""A comparison of variants, on either stage: the options of its runs, what they have found, and its report.

The n-th runs of all variants have the same seed, and so the same workload and faults.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from tenfold.chaos.base.run_directory import to_directory_name
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.faults.holders import TIMED_HOLDER_FAULTS
from tenfold.chaos.run_command.arguments import RunArguments, to_options
from tenfold.chaos.run_command.fixed_faults import with_fixed_faults
from tenfold.chaos.run_command.variants import Choice
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.experiment import HISTORY, Options
from tenfold.chaos.selftest.history import read_history
from tenfold.chaos.selftest.verdict import EXIT_CODES, has_only_failed_to_recover
from tenfold.chaos.variants import report
from tenfold.chaos.variants.results import Results, Variant
from tenfold.chaos.variants.runs import Run, run_folder, summarize_run
from tenfold.client.cli.output import Exit, Output, note
from tenfold.cluster.errors import invalid

EXITS_WORST_FIRST = (Exit.FAILED, Exit.NEVER_HEALED, Exit.UNKNOWN, Exit.OK)


@dataclass
class Series:
    """A variant while it runs. Its `folder` is empty if it is the only one."""

    choice: Choice
    label: str
    folder: str
    options: Options
    """Without the seed of a run, and without its timeline."""
    runs: list[Run] = field(default_factory=list)


class Comparison:
    """`repeat_command` returns the command that repeats the runs of one seed."""

    def __init__(
        self, varied: str | None, variants: Sequence[tuple[Choice, RunArguments]], repeat_command: Callable[[int], str]
    ) -> None:
        """Raises InvalidArgument if the options of any variant are not valid."""
        _, self.arguments = variants[0]
        if self.arguments.in_groups:
            raise invalid(varied or "repeat", "`all` cannot be compared; name some of its workloads with --workload")
        self._varied = varied
        self._repeat_command = repeat_command
        self.series: list[Series] = []
        for choice, arguments in variants:
            label = f"{varied.replace('_', ' ').replace('ttl', 'TTL')} {choice.value}" if varied else "all runs"
            options = to_options(arguments, is_variant=varied is not None)
            self.series.append(Series(choice, label, to_directory_name(label.lower()) if varied else "", options))
        if len({variant.folder for variant in self.series}) < len(self.series):
            raise invalid(varied or "repeat", "two values differ only in case or punctuation, as their folders would")
        self.notes = [variant.choice.note for variant in self.series if variant.choice.note]
        first, *_ = (self.options_of(variant, variant.options.seed) for variant in self.series)
        if varied == "lock_ttl" and not any(entry.kind in TIMED_HOLDER_FAULTS for entry in first.timeline):
            self.notes.append("The wait for a lock is measured only if the timeline of a file hits a holder.")
        if varied == "leaders" and not first.topology.round_trips:
            self.notes.append("The zones are at no distance from each other, so any may as well lead; use --zone-rtt.")
        self.checks: dict[str, CheckResult] = {}
        """By the label of the run. They include that of a run that ended early."""
        self.exit_codes: list[int] = []

    def options_of(self, variant: Series, seed: int) -> Options:
        options = msgspec.structs.replace(variant.options, seed=seed, command=self._repeat_command(seed))
        return with_fixed_faults(options, [other.options for other in self.series])

    def create_next_folder(self, variant: Series, directory: Path) -> Path:
        folder = directory / variant.folder / run_folder(len(variant.runs) + 1)
        folder.mkdir(parents=True)
        return folder

    def add_check(self, variant: Series, folder: Path, check: CheckResult) -> None:
        """Count the verdict of a run, even if that has ended too early to have figures."""
        self.checks[f"{variant.folder}.{folder.name}".removeprefix(".")] = check
        has_not_healed = has_only_failed_to_recover(check)
        self.exit_codes.append(Exit.NEVER_HEALED if has_not_healed else EXIT_CODES[check.result.verdict])

    def add_run(self, variant: Series, folder: Path, check: CheckResult) -> None:
        self.add_check(variant, folder, check)
        variant.runs.append(summarize_run(folder, read_history(folder / HISTORY), check))

    def describe_worst(self) -> str:
        """Return the first violation of any run, or else the first open question, or ""."""
        findings = [(label, check, line) for label, check in self.checks.items() for line in check.violations]
        findings += [(label, check, line) for label, check in self.checks.items() for line in check.undecided]
        return next((f"verdict {check.result.verdict} in {label}: {line}" for label, check, line in findings), "")

    def publish(self, directory: Path, output: Output, *, has_ended_early: bool = False) -> None:
        unfinished = [Verdict.UNKNOWN, *(check.result.verdict for check in self.checks.values())] * has_ended_early
        variants = [Variant(variant.label, variant.choice.value, variant.runs) for variant in self.series]
        results = Results(variants, self._varied, self.notes, unfinished)
        page = directory / report.PAGE
        report.write_page(page, results)
        report.write_markdown(directory / report.MARKDOWN, results)
        output.report(results.to_document() | {"page": str(page)}, report.render_text(results, page))

    def finish(self, directory: Path, output: Output) -> int:
        """Publish the report, and return the exit code of the worst verdict."""
        self.publish(directory, output)
        if reason := self.describe_worst():
            note(f"error: {reason}")
        return min(self.exit_codes, key=EXITS_WORST_FIRST.index)
