"""The output of `tenfold sim run`: progress, the details of each failing seed, and then the verdict with its findings.

A seed is one simulated run, named after the random seed that determines it. A case holds the options of such a run and,
if it was saved to a file, the outcome that it is expected to have. The transcript is the log of a run's events, and
the trace hash is a digest of the run, which is equal only if two runs behaved identically.
"""

import sys
import time
from collections import Counter
from collections.abc import Sequence

import msgspec

from tenfold.chaos.base.report.terminal import render_text
from tenfold.chaos.base.verdicts import Verdict, worst_verdict
from tenfold.chaos.designs.workload.checker import ASSERTIONS, LINEARIZABLE
from tenfold.chaos.designs.workload.evidence import Evidence
from tenfold.chaos.selftest.checkers.guarantees import MOST_TELLING_FIRST, Assessment, GuaranteeResult
from tenfold.chaos.selftest.report.guarantee_table import guarantee_table, is_open_or_violated
from tenfold.chaos.selftest.report.services import WORKLOAD_FILE, count_results, service_of
from tenfold.chaos.selftest.sim.case import Case, ExpectedOutcome, JsonObject, reproduce_command
from tenfold.chaos.selftest.sim.commands.results import ResultDirectory
from tenfold.chaos.selftest.sim.faults.schedule import expand_groups
from tenfold.chaos.selftest.sim.guarantees import ENDED_EARLY
from tenfold.chaos.selftest.sim.jobs import Budget
from tenfold.chaos.selftest.sim.run import SeedResult
from tenfold.chaos.selftest.workloads.registry import is_workload_file
from tenfold.client.cli.output import Exit, note
from tenfold.cluster.formats.counts import format_count

TAIL_LINES = 60
"""How many of the last lines of its transcript are printed for a failing seed."""
REASON_LINES = 60
"""How many of the first lines of its reasons are printed for a failing seed."""
SUMMARY_INTERVAL_S = 60.0
PASSING_SEED_LINES_MAX = 10
"""Without `--verbose`, later seeds that pass are only summarised."""

SEED_FIELDS = (
    "seed",
    "verdict",
    "trace_hash",
    "operations",
    "faults",
    "virtual_s",
    "wall_s",
    "unknown",
    "reasons",
)
"""The fields of each `SeedResult` that `--json` prints."""

EXIT_CODES = {
    Verdict.CRASH: Exit.CRASH,
    Verdict.VIOLATION: Exit.FAILED,
    Verdict.NEVER_CONVERGED: Exit.NEVER_HEALED,
    Verdict.UNKNOWN: Exit.UNKNOWN,
    Verdict.OK: Exit.OK,
}


class RunReport:
    """Collects and prints the results of seeds.

    `case_file` is the file being replayed, if any. With `quiet`, passing seeds are only summarised at intervals.
    `requested_faults` are the kinds of faults, and the groups of kinds, that `--faults` names.
    """

    summary_interval_s = SUMMARY_INTERVAL_S

    def __init__(self, case_file: str = "", *, quiet: bool = False, requested_faults: Sequence[str] = ()) -> None:
        self._requested_faults = requested_faults
        self.results: list[SeedResult] = []
        self.evidence: Evidence | None = None
        """The sum over the seeds of a workload file."""
        self.out: ResultDirectory | None = None
        self.budget: Budget | None = None
        self.is_verbose = False
        self.has_stopped = False
        """Whether the command has ended at a failing seed, so that later faults had no chance to run."""
        self._case_file = case_file
        self.is_replay = bool(case_file)
        self._quiet = quiet
        self._started = time.monotonic()
        self._last_summary = self._started

    def add(self, case: Case, result: SeedResult, *, is_explained_later: bool = False) -> None:
        """Record one result and print it to stderr, with a remark if the case expected another outcome."""
        self.results.append(msgspec.structs.replace(result, tail=[], history=b""))  # Both are large.
        if result.evidence is not None:
            self.evidence = self.evidence or Evidence()
            self.evidence.add(result.evidence)
        if self.out is not None:
            self.out.add(case, result)
        self._print_progress(result)
        if not _has_found_nothing(result) and not is_explained_later:
            self._print_failure(case, result)
        if case.expected is not None:
            _print_deviation(case.expected, result)

    def _print_progress(self, result: SeedResult) -> None:
        """Print one line for the seed. A passing one may print only the summary, and only if that is due."""
        is_quiet = self._quiet or (len(self.results) > PASSING_SEED_LINES_MAX and not self.is_verbose)
        if not is_quiet or not _has_found_nothing(result):
            note(
                f"seed {result.seed}: {result.verdict}, {result.operations} operations, "
                f"{format_count(result.faults, 'fault')}, {result.virtual_s:.0f} virtual s in {result.wall_s:.1f} s"
            )
        elif time.monotonic() - self._last_summary >= self._next_interval_s():
            self._last_summary = time.monotonic()
            elapsed_s = self._last_summary - self._started
            elapsed = f"{elapsed_s:.0f} s" if self.summary_interval_s < 60 else f"{elapsed_s / 60:.0f} min"
            note(f"{elapsed}: {self.summary()}")

    def _next_interval_s(self) -> float:
        """In a file or a pipe the intervals double, so that a long run stays short."""
        is_steady = self.is_verbose or sys.stderr.isatty()
        return max(self.summary_interval_s, 0.0 if is_steady else self._last_summary - self._started)

    def _print_failure(self, case: Case, result: SeedResult) -> None:
        """Print the end of the transcript, the reasons, and the command that repeats the run."""
        # If a workload file is undecided, the nodes did nothing wrong.
        is_undecided_file = is_workload_file(case.options.workload) and result.verdict == Verdict.UNKNOWN
        tail = [] if is_undecided_file else _split_lines(result.tail)[-TAIL_LINES:]
        for line in tail + _split_lines(result.reasons)[:REASON_LINES]:
            note(f"  {line}")
        if result.triggers:
            note(f"  {result.triggers}")
        note(f"  reproduce with: {self.command_for(case)}")

    def command_for(self, case: Case) -> str:
        """Return the command that repeats a run."""
        return f"tenfold sim run --case {self._case_file}" if self._case_file else reproduce_command(case)

    def document(self) -> JsonObject:
        """Return the `--json` output."""
        fields: JsonObject = {
            "verdict": self.worst_verdict(),
            "seeds": [{name: getattr(result, name) for name in SEED_FIELDS} for result in self.results],
            "ratio": self._speedup(),
            "guarantees": msgspec.to_builtins(self._guarantees()),
        }
        if len(self.results) == 1:
            fields["trace_hash"] = self.results[0].trace_hash
        if not_run := self.faults_not_run():
            fields["faults_not_run"] = not_run
        if self.evidence is not None:
            fields["warnings"] = self.warnings()
            fields["own_packages"] = sorted(self.evidence.own_packages)
            fields["shared_modules"] = sorted(self.evidence.shared_modules)
            fields["undecided"] = self.doubts()
            fields["tried"] = {
                "steps": sum(self.evidence.returned_steps.values()),
                "requests": self.evidence.requests,
                "client_faults": self.evidence.client_faults,
                "operations": self.evidence.succeeded_operations,
                "writes": self.evidence.writes_by_line,
            }
        return fields

    def warnings(self) -> list[str]:
        """Return what the seeds of a workload file have left untested, or what may have caused their failure."""
        if self.evidence is None:
            return []
        if self.has_stopped:
            return [*self.evidence.sharing_warnings, *self.evidence.ignored_names]
        return list(self.evidence.warnings())

    def faults_not_run(self) -> list[str]:
        """Return the requested faults that no seed injected.

        A requested group counts as injected if any one of its kinds was, because seeds choose among them at random.
        """
        if self.has_stopped:
            return []
        injected = {kind for result in self.results for kind in result.fault_kinds}
        requested = (name for name in dict.fromkeys(self._requested_faults) if name != "none")
        return [name for name in requested if injected.isdisjoint(expand_groups([name]))]

    def doubts(self) -> list[str]:
        """Return why the verdict is not ok even if every seed passed."""
        not_run = ", ".join(self.faults_not_run())
        of_faults = [f"requested faults never ran: {not_run}; raise --duration or run more --seeds"] if not_run else []
        return [*self._gaps(), *of_faults]

    def _gaps(self) -> list[str]:
        """Return the evidence that the seeds of a workload file lack even together."""
        return [] if self.evidence is None or self.has_stopped else list(self.evidence.gaps())

    def worst_verdict(self) -> Verdict:
        """Return the worst verdict of all seeds. Whether they have shown enough is decided for them as a whole."""
        verdicts = {Verdict.OK if _has_found_nothing(result) else result.verdict for result in self.results}
        if self.doubts():
            verdicts.add(Verdict.UNKNOWN)
        return worst_verdict(verdicts)

    def exit_code(self) -> int:
        """Return the exit code of the worst verdict."""
        return int(EXIT_CODES[self.worst_verdict()])

    def final_text(self, findings: Sequence[str] = (), *, verbose: bool = False) -> str:
        """Return the verdict, the guarantees, what the seeds have tried, and then `findings`, which tell a failure."""
        paragraphs = [[self.summary()], self._table(verbose=verbose), *self._remarks(verbose=verbose), findings]
        return "\n\n".join("\n".join(lines) for lines in paragraphs if lines)

    def _table(self, *, verbose: bool) -> list[str]:
        """Return the guarantees. Unless `verbose`, those of Tenfold are only counted if they raise no question."""
        rows = self._guarantees()
        shown = [row for row in rows if verbose or service_of(row.name) == WORKLOAD_FILE or self._raises_question(row)]
        lines = render_text(guarantee_table(shown)).splitlines()
        if others := [row for row in rows if row not in shown]:
            label = "other guarantees" if shown else "guarantees"
            lines.append(f"{label}: {count_results(others)}; --verbose lists them")
        return [f"  {line}" for line in lines]

    def _raises_question(self, row: Assessment) -> bool:
        """A failure leaves many guarantees undecided only because it ends the run."""
        return is_open_or_violated(row) and not row.evidence.endswith(ENDED_EARLY)

    def _remarks(self, *, verbose: bool) -> list[list[str]]:
        """Return the paragraphs below the guarantees."""
        if self.evidence is None:
            return []
        notes = [f"warning: {warning}" for warning in self.warnings()]
        if self.evidence.own_packages:
            own, shared = ", ".join(sorted(self.evidence.own_packages)), ", ".join(sorted(self.evidence.shared_modules))
            notes.insert(0, f"each client had its own copy of: {own}" + (f", but not of {shared}" if shared else ""))
        return [notes, [] if self.has_stopped else [f"tried: {line}" for line in self.evidence.describe_work()]]

    def _guarantees(self) -> list[Assessment]:
        """Return each guarantee with the evidence of the first seed that decides its result.

        For a workload file, a guarantee that held has the sum of all seeds instead.
        """
        deciding: dict[str, Assessment] = {}
        is_conclusive = self.evidence is not None and not self._gaps()
        for result in sorted(self.results, key=lambda result: result.seed):
            prefix = f"seed {result.seed}: " if len(self.results) > 1 else ""
            for row in result.guarantees:
                labelled = msgspec.structs.replace(row, evidence=prefix + row.evidence)
                if is_conclusive and row.result is GuaranteeResult.UNDECIDED and _has_found_nothing(result):
                    labelled = msgspec.structs.replace(labelled, result=GuaranteeResult.NOT_EXERCISED)
                elif self.has_stopped and row.result is GuaranteeResult.NOT_EXERCISED:  # Its advice would mislead.
                    labelled = msgspec.structs.replace(labelled, evidence=ENDED_EARLY)
                candidates = (deciding.get(row.name, labelled), labelled)
                deciding[row.name] = min(candidates, key=lambda row: MOST_TELLING_FIRST.index(row.result))
        if self.evidence is None or len(self.results) == 1:
            return list(deciding.values())
        return [self._sum_up(row) if row.result is GuaranteeResult.HELD else row for row in deciding.values()]

    def _sum_up(self, first: Assessment) -> Assessment:
        rows = (row for result in self.results for row in result.guarantees if row.name == first.name)
        occasions = [row.occasions for row in rows if row.result is GuaranteeResult.HELD]
        total, seeds = sum(occasions), f"in {len(occasions)} of {len(self.results)} seeds"
        if first.name == f"{ASSERTIONS.service}-{ASSERTIONS.name}":
            evidence = f"{format_count(total, 'assertion')} held {seeds}"
        elif first.name == f"{LINEARIZABLE.service}-{LINEARIZABLE.name}":
            evidence = f"the model agrees with {format_count(total, 'result')} {seeds}"
        else:
            evidence = f"checked {format_count(total, 'time')} {seeds}"
        return msgspec.structs.replace(first, occasions=total, evidence=evidence)

    def summary(self) -> str:
        """Return one line with the overall verdict and the totals."""
        results = self.results
        counts = Counter(result.verdict for result in results)
        failing = [name for name in EXIT_CODES if name != "ok" and counts[name]]
        is_ok = self.worst_verdict() is Verdict.OK
        failures = "".join(f", {counts[name]} {'inconclusive alone' if is_ok else name}" for name in failing)
        operations = sum(result.operations for result in results)
        faults = sum(result.faults for result in results)
        virtual_s = sum(result.virtual_s for result in results)
        hours = f"{virtual_s / 3600:.1f} virtual hours, " if virtual_s >= 3600 else ""
        return (
            f"{self.worst_verdict()}: {counts[Verdict.OK]} of {len(results)} seeds ok{failures}; "
            f"{hours}{operations} operations, {format_count(faults, 'fault')}; "
            f"{self._speedup():g} times real time"
        )

    def _speedup(self) -> float:
        """Return the simulated seconds per real second of one process."""
        wall_s = sum(result.wall_s for result in self.results)
        return round(sum(result.virtual_s for result in self.results) / wall_s, 1) if wall_s else 0.0


def _has_found_nothing(result: SeedResult) -> bool:
    """Return whether a seed has passed, or lacks only evidence that other seeds may supply."""
    if result.verdict is Verdict.UNKNOWN and result.evidence is not None:
        return bool(result.reasons) and set(result.reasons) <= set(result.evidence.gaps())
    return result.verdict is Verdict.OK


def _print_deviation(expected: ExpectedOutcome, result: SeedResult) -> None:
    """Print a remark if the verdict or the trace differs from the one that the case file records."""
    if expected.verdict != result.verdict:
        note(f"  the case expects {expected.verdict}: {expected.reason}")
    elif expected.trace_hash != result.trace_hash:
        note("  the verdict is as expected, but the trace differs: the code or the version of Python has changed")


def _split_lines(texts: list[str]) -> list[str]:
    return [line for text in texts for line in text.splitlines()]
