"""`tenfold sim run FILE`: turns an experiment file into the options of runs, and reports their guarantees."""

from collections.abc import Sequence
from pathlib import Path

import msgspec

from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.checkers.timeline import describe_ineffective
from tenfold.chaos.selftest.experiment_file import ExperimentFile
from tenfold.chaos.selftest.report.timeline_table import timeline_section
from tenfold.chaos.selftest.report.zones import zones_section
from tenfold.chaos.selftest.sim.case import Case, JsonObject
from tenfold.chaos.selftest.sim.commands.report import RunReport
from tenfold.chaos.selftest.sim.faults.schedule import ALL_KINDS, GROUPS
from tenfold.chaos.selftest.sim.faults.target import check_simulated
from tenfold.chaos.selftest.sim.knobs import NODES_MAX, SHARDS_MAX
from tenfold.chaos.selftest.sim.run import REPLICATION_FACTOR, Options, SeedResult
from tenfold.cluster.faults.commands import SIMULATE

TIMELINE_FAULTS_MAX = 8


def read_file(path: Path, replicas: int | None = None) -> ExperimentFile:
    """Read an experiment file. Raises InvalidArgument for anything in it that the simulator cannot do."""
    file = ExperimentFile(path, SIMULATE, [*GROUPS, *ALL_KINDS])
    limits = {
        "nodes": (REPLICATION_FACTOR, NODES_MAX),
        "replicas": (REPLICATION_FACTOR, NODES_MAX),
        "shards": (1, SHARDS_MAX),
    }
    for key, value in (file.fields["cluster"].entries() if "cluster" in file.fields else {}).items():
        if key not in limits:
            continue
        lowest, highest = limits[key]
        if not lowest <= int(value.text()) <= highest:
            raise value.error(f"the simulator needs {lowest} to {highest}; use `tenfold chaos run` for {value.text()}")
    file.check_entries(lambda entry: check_simulated(entry, replicas or file.cluster.replicas or REPLICATION_FACTOR))
    return file


def complete_options(options: Options, file: ExperimentFile) -> Options:
    """Add what no option of the command can say. The limits are the shipped ones, so that times mean the same."""
    nodes = [f"n{number}" for number in range(1, options.nodes + 1)]
    timeline = file.timeline(nodes, options.zones[: options.nodes], options.duration_s, options.seed)
    return msgspec.structs.replace(options, timeline=timeline, shipped_limits=True, assesses_guarantees=True)


class ExperimentReport(RunReport):
    """Adds the timeline. `command` repeats the experiment if a seed is added to it."""

    def __init__(self, command: str, *, quiet: bool, requested_faults: Sequence[str]) -> None:
        super().__init__(quiet=quiet, requested_faults=requested_faults)
        self._command = command
        self._ineffective: dict[Entry, str] = {}  # the entries that have had an effect in no seed

    def add(self, case: Case, result: SeedResult, *, is_explained_later: bool = False) -> None:
        ineffective = describe_ineffective(case.options.timeline, result.timeline)
        self._ineffective = {
            entry: line for entry, line in ineffective.items() if not self.results or entry in self._ineffective
        }
        super().add(case, result, is_explained_later=is_explained_later)

    def command_for(self, case: Case) -> str:
        return f"{self._command} --seed {case.options.seed}"

    def doubts(self) -> list[str]:
        return [] if self.has_stopped else [*super().doubts(), *self._ineffective.values()]

    def document(self) -> JsonObject:
        shown = self._shown_seed()
        tables = {"timeline": shown.timeline, **({"zones": shown.zones} if shown.zones else {})}
        return {**super().document(), **msgspec.to_builtins(tables)}

    def _remarks(self, *, verbose: bool) -> list[list[str]]:
        shown = self._shown_seed()
        limit = len(shown.timeline) if verbose else TIMELINE_FAULTS_MAX
        timeline = timeline_section(shown.timeline, limit, f"Timeline of seed {shown.seed}")
        tables = render_text([zones_section(shown.zones), timeline])
        return [*super()._remarks(verbose=verbose), tables.splitlines()]

    def _shown_seed(self) -> SeedResult:
        """Return the first seed that failed, or else the first."""
        return min(self.results, key=lambda result: (result.verdict == Verdict.OK, result.seed))
