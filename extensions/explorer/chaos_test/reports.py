"""Present the outcome of `tenfold chaos test`: as a summary for the terminal, and as JSON, Markdown and HTML files.

That command runs the user's program under faults. The experiment is the input of the run: its commands, faults and
seed. An `FaultRecord` is a fault that took effect, and its `entry` holds the kind and the options of that fault.

A hit is a client request that got a fault. Its position is its number among the requests that the fault counted, from
1, or 0 if the fault does not count requests.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from tenfold.chaos.base.report.markup import format_duration
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.catalog import explain_fault
from tenfold.chaos.nemesis.schedules.timeline import LATE_S
from tenfold.client.cli.values import JsonObject
from tenfold.client.node_roles import is_role
from tenfold.cluster.faults.durations import format_seconds
from tenfold.cluster.faults.hits import Hit
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.formats.counts import format_count
from tenfold.cluster.formats.sizes import format_bytes
from tenfold.extensions.explorer.chaos_test.impact import POSTGRES, Impact
from tenfold.extensions.explorer.chaos_test.injector import FaultRecord
from tenfold.extensions.explorer.chaos_test.outcome import Outcome
from tenfold.extensions.explorer.chaos_test.page import write_user_test_report
from tenfold.extensions.explorer.chaos_test.page_data import InjectedFault, RequestHit, UserTest
from tenfold.extensions.explorer.chaos_test.request_log import ACKNOWLEDGED_FILE
from tenfold.extensions.explorer.runtime.experiment import Scope
from tenfold.extensions.explorer.runtime.experiment_file import format_experiment, mask_variables
from tenfold.extensions.explorer.runtime.terminal import (
    CONTROL_CHARACTERS,
    TERMINAL_NOTES_MAX,
    TERMINAL_OUTPUT_LINES_MAX,
    printable,
)

HTML_REPORT = "report.html"
ACKNOWLEDGED_PATH = f"$TENFOLD_SCRATCH/{ACKNOWLEDGED_FILE}"
HTML_VERDICTS: dict[Verdict, Literal["passed", "failed", "inconclusive"]] = {
    Verdict.OK: "passed",
    Verdict.VIOLATION: "failed",
    Verdict.UNKNOWN: "inconclusive",
}
NOT_A_MESSAGE = re.compile(r"\s.*|\W*|Node\.js v[\d.]+|exit status \d+")
"""Details, which are indented, mere punctuation, and what Node.js and `go run` print after a program's error."""


@dataclass(frozen=True)
class ReportLimits:
    """The most faults, hits and lines of output that a report shows."""

    faults: int
    hits_per_fault: int
    output_lines: int


TERMINAL_DETAIL = ReportLimits(faults=12, hits_per_fault=5, output_lines=TERMINAL_OUTPUT_LINES_MAX)
FILE_DETAIL = ReportLimits(faults=1000, hits_per_fault=200, output_lines=200)


class Report:
    """The results of a run whose files are in `directory`. `repeat_command` runs it again."""

    def __init__(self, outcome: Outcome, directory: Path, repeat_command: str) -> None:
        self._outcome = outcome
        self._directory = directory
        self._repeat_command = repeat_command

    def write_files(self) -> None:
        """Write experiment.yaml, report.json, report.md and report.html to the run's directory.

        Only experiment.yaml, which repeats the run, has the values of the environment variables.
        """
        experiment = self._outcome.experiment
        files = {
            "experiment.yaml": format_experiment(experiment, self._directory),
            "report.json": json.dumps(self.document(), indent=2) + "\n",
            "report.md": self._markdown(),
        }
        for name, text in files.items():
            (self._directory / name).write_text(text, encoding="utf-8", errors="replace")
        masked = format_experiment(mask_variables(experiment), self._directory)
        write_user_test_report(self._directory / HTML_REPORT, self._html_input(masked))

    @property
    def _complaint(self) -> str:
        """What the failed check or invariant said, which by convention is its last line, or "" if there is none."""
        outcome = self._outcome
        if outcome.verdict is not Verdict.VIOLATION or outcome.failed_step not in ("check", "invariant"):
            return ""
        run = outcome.failures[0].run
        if run.exit_code is None or run.exit_code < 0:  # It was killed before it could say what is wrong.
            return ""
        lines = reversed(_last_lines(run.output, FILE_DETAIL)) if run.output.strip() else ()
        return next((line for line in lines if not NOT_A_MESSAGE.fullmatch(line)), "")

    @property
    def _headlines(self) -> list[str]:
        """What the clients of each server saw, and what the check says about the writes that were acknowledged."""
        outcome, http = self._outcome, self._outcome.http
        if http is None:
            return []
        lines = [printable(headline) for headline in http.headlines]
        has_passed_check = any(run.name == "check" and run.exit_code == 0 for run in outcome.runs)
        if has_passed_check and http.acknowledged_count:
            writes = format_count(http.acknowledged_count, "acknowledged write")
            if http.has_check_read_acknowledged:
                lines.append(f"the check read the list of {writes} and found none missing")
            else:
                lines.append(f"the check passed; to look for the {writes}, it can read {ACKNOWLEDGED_PATH}")
        return lines

    @property
    def _outage_lines(self) -> list[str]:
        outage = self._outcome.longest_outage
        return [outage.describe()] if outage else []

    @property
    def _notes(self) -> list[str]:
        outcome = self._outcome
        notes = [*outcome.notes, *(outcome.http.notes() if outcome.http else ())]
        occurrences = [fault.occurrence for fault in outcome.injected]
        for fault in outcome.injected:
            if fault.lateness_s > LATE_S:
                notes.append(
                    f"{fault.request.label} came {format_duration(fault.lateness_s)} later than in the timeline"
                )
            if fault.request in outcome.experiment.timeline and (
                reason := fault.occurrence.explain_no_effect(occurrences)
            ):
                notes.append(f"{fault.request.label} at {self._shown_s(fault.start_s):.1f} s had no effect: {reason}")
        if outcome.http and outcome.http.shortfall and outcome.http.shortfall not in outcome.reason:
            notes.insert(0, outcome.http.shortfall)
        if outcome.has_spared_program and outcome.verdict is not Verdict.UNKNOWN:
            notes.insert(0, outcome.explain_sparing())
        return notes

    @property
    def _primary_line(self) -> str:
        """The Postgres primaries in order, or "" if the program did not use Postgres."""
        primaries = self._outcome.primaries
        if not primaries or (len(primaries) == 1 and POSTGRES not in self._outcome.traffic.services):
            return ""
        if len(primaries) == 1:
            return f"the Postgres primary stayed on {primaries[0].node}"
        changes = (f"to {term.node} at {self._shown_s(term.since_s):.1f} s" for term in primaries[1:])
        return f"the Postgres primary moved from {primaries[0].node} {', '.join(changes)}"

    def _since_start(self, time_s: float) -> float:
        """Convert a Unix time to seconds since the start of the run, rounded to milliseconds."""
        return round(time_s - self._outcome.started_s, 3)

    def _shown_s(self, time_s: float) -> float:
        """Convert a Unix time to the clock of the text: the timeline's if there is one, and otherwise the run's."""
        return time_s - self._outcome.origin_s

    # -- JSON ----------------------------------------------------------------------------------------------------------

    def document(self) -> JsonObject:
        """Return what `--json` prints. Times are seconds since the start of the run, except a fault's `at_s`."""
        outcome = self._outcome
        return {
            "verdict": outcome.verdict.value,
            "reason": outcome.reason,
            "requests": outcome.request_count,
            "requests_hit": outcome.hit_count,
            "longest_outage_s": round(outcome.longest_outage.duration_s, 3) if outcome.longest_outage else 0.0,
            "seed": outcome.experiment.seed,
            "faults": list(map(self._fault_document, outcome.injected, outcome.impacts, strict=False)),
            "http": outcome.http.document() if outcome.http else None,
            "primary_changes": outcome.primary_changes,
            "primaries": [
                {"node": term.node, "since_s": self._since_start(term.since_s)} for term in outcome.primaries
            ],
            "faults_not_run": [fault.label for fault in outcome.missed],
            "failures": [
                {"name": run.name, "exit_code": run.exit_code, "output": run.output, "log": run.log}
                for run, _ in outcome.failures
            ],
            "notes": self._notes,
            "repeat": self._repeat_command,
            "report": str(self._directory.absolute() / HTML_REPORT),
        }

    def _fault_document(self, injected: FaultRecord, impact: Impact) -> JsonObject:
        """Return a fault as JSON. `hits` counts all its hits, while `requests` lists only the first ones."""
        return {
            "kind": injected.entry.kind,
            "target": injected.target,
            "at_s": round(self._shown_s(injected.start_s), 3),
            "start_s": self._since_start(injected.start_s),
            "end_s": self._since_start(injected.period[1]),
            "disturbed": list(impact.disturbed),
            "possibly_disturbed": impact.possibly_disturbed,
            "by_command": injected.is_by_command,
            "hits": len(injected.hits),
            "requests": [
                {
                    "time_s": self._since_start(hit.time),
                    "op": hit.operation,
                    "position": hit.position or None,
                    "resource": hit.resource,
                    "request": hit.request,
                    "node": hit.node,
                }
                for hit in injected.hits[: FILE_DETAIL.hits_per_fault]
            ],
        }

    # -- text ----------------------------------------------------------------------------------------------------------

    def summary(self) -> str:
        """Return the text for the terminal."""
        outcome = self._outcome
        lines = ["faults:", *_indent(self._fault_lines(TERMINAL_DETAIL))] if outcome.injected else ["faults: none"]
        lines = [*self._outage_lines, *lines]
        if self._complaint:
            lines.insert(0, f"the {outcome.failed_step} failed: {self._complaint}")
        lines = [*self._headlines, *lines, *filter(None, [self._primary_line]), *self._http_lines()]
        lines += [f"note: {printable(note)}" for note in self._notes[:TERMINAL_NOTES_MAX]]
        for run, _ in outcome.failures:
            lines += [f"last output of {run.name}:", *_indent(_last_lines(run.output, TERMINAL_DETAIL))]
        lines += [
            f"verdict: {outcome.verdict}: {outcome.reason}; {outcome.extent}",
            f"repeat:  {self._repeat_command}",
            f"report:  {self._directory / HTML_REPORT}",
        ]
        if outcome.may_fail_anyway:
            lines.insert(-3, "note: faults hit every request; to see whether it fails without them, use --faults none")
        return "\n".join(lines)

    def _http_lines(self) -> list[str]:
        """Return a line with the latencies of each server, and one for each expectation."""
        http = self._outcome.http
        if http is None:
            return []
        lines = []
        for measured in http.measurements:
            p50, p99 = (format_duration(measured.latency_s(share)) for share in (0.5, 0.99))
            recovery = f", recovered after {format_duration(measured.recovery_s)}" if measured.recovery_s else ""
            lines.append(f"{measured.server}: p50 {p50}, p99 {p99}{recovery}")
            for comparison in (comparison for comparison in http.comparisons if comparison.server == measured.server):
                lines.append(
                    f"  expect {comparison.name} {comparison.limit}: {comparison.result}: {comparison.observed}"
                )
        return lines

    def _markdown(self) -> str:
        """Return report.md. Text from the user's program is indented as code, so that it is never read as markup."""
        outcome = self._outcome
        sections = {
            "Why": list(
                filter(None, [self._complaint, outcome.reason, outcome.extent, *self._outage_lines, *self._notes])
            ),
            **({"What the clients saw": [*self._headlines, *self._http_lines()]} if self._headlines else {}),
            "Faults": [*(self._fault_lines(FILE_DETAIL) or ["none"]), *filter(None, [self._primary_line])],
            **({"What the faults mean": meanings} if (meanings := self._meaning_lines()) else {}),
            **{f"Output of `{run.name}`": _last_lines(run.output, FILE_DETAIL) for run, _ in outcome.failures},
            "To repeat this run": self._repeat_command.splitlines(),
        }
        lines = [f"# Verdict: {outcome.verdict}", "", f"The seed was {outcome.experiment.seed}.", ""]
        for heading, body in sections.items():
            lines += [f"## {heading}", "", *(f"    {CONTROL_CHARACTERS.sub('', line)}" for line in body), ""]
        return "\n".join(lines)

    def _meaning_lines(self) -> list[str]:
        """Explain each kind of fault once."""
        kinds = dict.fromkeys(
            (fault.entry.kind, fault.entry.scope is Scope.PROCESS) for fault in self._outcome.injected
        )
        meanings = [(kind, explain_fault(kind, on_process=on_process)) for kind, on_process in kinds]
        return [f"{kind}: {meaning}" for kind, meaning in meanings if meaning]

    def _fault_lines(self, detail: ReportLimits) -> list[str]:
        """Describe each fault, with the requests that it hit below it. Faults with hits come first."""
        faults = sorted(
            zip(self._outcome.injected, self._outcome.impacts, strict=True), key=lambda pair: not pair[0].hits
        )
        lines = []
        for injected, impact in faults[: detail.faults]:
            effect = _describe_impact(injected, impact)
            lines.append(self._describe_fault(injected) + (f": {effect}" if effect else ""))
            lines += _indent([self._describe_hit(hit) for hit in injected.hits[: detail.hits_per_fault]])
            if len(injected.hits) > detail.hits_per_fault:
                lines.append(f"  and {len(injected.hits) - detail.hits_per_fault} more")
        if len(faults) > detail.faults:
            lines.append(f"and {len(faults) - detail.faults} more")
        return lines

    def _describe_fault(self, injected: FaultRecord) -> str:
        """Return one line with a fault and the number of its hits or, if it has none, its time and duration.

        A stale-reads fault without hits instead gets the number of reads that were immune to it, because they were
        consistent reads or were for another table or key.
        """
        name = f"{injected.entry.kind} {injected.target}"
        if options := _describe_options(injected):
            name += f" ({options})"
        if injected.hits:
            return f"{name} hit {format_count(len(injected.hits), 'request')}:"
        if injected.immune_reads:
            return f"{name} did not apply to the program's {format_count(injected.immune_reads, 'read')}"
        start = f"{name} at {self._shown_s(injected.start_s):.1f} s"
        if injected.was_early:
            return f"{start}, before it had begun its work"
        if injected.entry.restarts_at_once:
            return f"{start}, restarted at once"
        return f"{start} for {injected.period[1] - injected.start_s:.1f} s"

    def _describe_hit(self, hit: Hit) -> str:
        """Return one line with the time, the operation and the content of a request that a fault hit."""
        operation = f"{hit.operation} #{hit.position}" if hit.position else hit.operation
        request = " ".join(filter(None, (operation, hit.resource, hit.request)))
        return f"{self._shown_s(hit.time):.2f} s  {request}"

    # -- HTML ----------------------------------------------------------------------------------------------------------

    def _capitalised(self, clause: str) -> str:
        """Return a clause as the start of a sentence. The name of a server keeps its spelling."""
        return clause if clause.split()[0] in self._outcome.experiment.servers else clause[0].upper() + clause[1:]

    def _html_input(self, experiment_text: str) -> UserTest:
        """Convert the outcome to the input of the HTML report."""
        outcome = self._outcome
        nodes = len(outcome.samples[-1].nodes) if outcome.samples else outcome.experiment.nodes
        return UserTest(
            name=outcome.experiment.name,
            verdict=HTML_VERDICTS[outcome.verdict],
            reason=f"{self._capitalised(outcome.reason)}.",
            seed=outcome.experiment.seed,
            started_s=outcome.started_s,
            timeline_start_s=outcome.timeline_start_s,
            ended_s=outcome.ended_s,
            repeat_command=self._repeat_command,
            failed_step=outcome.failures[0].run.name if outcome.failures else "",
            complaint=self._complaint,
            request_count=outcome.request_count,
            traced=outcome.traced,
            faults=list(map(_html_fault, outcome.injected, outcome.impacts, strict=False)),
            processes=outcome.runs,
            samples=outcome.samples,
            notes=self._notes,
            outage=outcome.longest_outage,
            silences=outcome.silences,
            http=outcome.http,
            headlines=[f"{self._capitalised(headline)}." for headline in self._headlines],
            primaries=outcome.primaries if self._primary_line else (),
            settings=[("cluster", format_count(nodes, "node"))],
            experiment=experiment_text,
        )


def _describe_impact(injected: FaultRecord, impact: Impact) -> str:
    """Return what a fault disturbed, or "" if that is simply its target."""
    return "" if injected.target in impact.disturbed else impact.describe()


def _html_fault(injected: FaultRecord, impact: Impact) -> InjectedFault:
    """Convert a fault and its first hits to the input of the HTML report. Times remain Unix times."""
    return InjectedFault(
        kind=injected.entry.kind,
        target=injected.target,
        start_s=injected.start_s,
        end_s=injected.period[1],
        options=_describe_options(injected),
        on_process=injected.entry.scope is Scope.PROCESS,
        on_nodes=injected.entry.scope is Scope.NODE,
        impact=_describe_impact(injected, impact),
        hit_count=len(injected.hits),
        hits=[
            RequestHit(hit.time, hit.protocol, hit.operation, hit.resource, hit.node, hit.request)
            for hit in injected.hits[: FILE_DETAIL.hits_per_fault]
        ],
    )


def _describe_options(injected: FaultRecord) -> str:
    """Return the options that the list of hits does not show, such as "by 80ms"."""
    if injected.is_by_command:
        return "by a command"
    entry = injected.entry
    amount_s = entry.effective_amount_s
    options = [f"{name} {value}" for name, value in (("mode", entry.mode), ("code", entry.code)) if value]
    if entry.scope is Scope.NODE:
        options += filter(is_role, entry.targets)
    if entry.applied:
        options.append("applied")
    if amount_s != 0:
        options.append(f"by {format_seconds(amount_s)}")
    if entry.kind == Kind.BANDWIDTH:
        options.append(f"limit {format_bytes(entry.bytes_per_s)}/s")
    if entry.kind == Kind.LOSS:
        options.append(f"{entry.percent:g}% of packets")
    if entry.direction != "both":
        options.append(f"direction {entry.direction}")
    if entry.peers:
        options.append(f"from {','.join(entry.peers)}")
    return ", ".join(options)


def _last_lines(output: str, detail: ReportLimits) -> list[str]:
    """Return the end of a program's output as printable lines, or a placeholder if there is none."""
    lines = output.strip("\n").splitlines()[-detail.output_lines :]
    return [printable(line) for line in lines] or ["(nothing)"]


def _indent(lines: Sequence[str]) -> list[str]:
    return [f"  {line}" for line in lines]
