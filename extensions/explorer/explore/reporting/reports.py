"""Present an exploration: its progress while it runs, and afterwards a summary for the terminal, JSON and a page.

`ProgressLine` writes to stderr, so that stdout has only the result. `Report` decides nothing: the verdict is that of
the `Exploration`, and the sentences are those of each `Finding`. On the terminal, a finding looks like this:

    finding 1: Non-idempotent retry in the command: redis:db0/visits is "2" instead of "1".
      1. The command sends INCRBY visits, but its reply is lost.
      2. The command sends INCRBY visits again, so it takes effect twice.
      fault:  The first INCRBY of the command (redis: visits 1) is applied twice when its reply is lost.
      remedy: A failed call may have taken effect. Choose an idempotency key before the first attempt, ...
      replay: ...
      ids:    ...

Users' scripts read the JSON, so a field may be added but never renamed or removed.
"""

import json
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.base.report.page import HTML_REPORT
from tenfold.client.cli.output import note
from tenfold.client.cli.values import JsonObject
from tenfold.extensions.explorer.explore.excuses.intended import MAY_BE_INTENDED
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.exploration import EXAMPLES_MAX, Excused, Exploration
from tenfold.extensions.explorer.explore.reporting.page import Replay, write_page
from tenfold.extensions.explorer.explore.runs import Result
from tenfold.extensions.explorer.explore.sentences import as_sentence, describe_plan, describe_shape
from tenfold.extensions.explorer.runtime.plan_file import planned_fault_document
from tenfold.extensions.explorer.runtime.terminal import (
    CONTROL_CHARACTERS,
    TERMINAL_NOTES_MAX,
    TERMINAL_OUTPUT_LINES_MAX,
    printable,
)

LOG_INTERVAL_S = 5.0
DIFFERENCES_MAX = 50
TERMINAL_EXCUSES_MAX = 15
CLEAR_LINE = "\r\x1b[K"


class ProgressLine:
    """Shows the plans tried and planned on stderr: in place on a terminal, and otherwise every few seconds."""

    def __init__(self) -> None:
        self._logged_s = 0.0
        self._logged_findings = 0
        self._unlogged = ""  # the latest count, if it came too soon after the previous line of the log

    def update(self, exploration: Exploration) -> None:
        """Show the state after a run. A log gets a line at once for a new finding, and otherwise once an interval."""
        text = _describe_progress(exploration)
        is_due = time.monotonic() > self._logged_s + LOG_INTERVAL_S
        has_new_finding = len(exploration.findings) > self._logged_findings
        if sys.stderr.isatty():
            print(CLEAR_LINE + text, end=" ", file=sys.stderr, flush=True)
        elif is_due or has_new_finding:
            self._logged_s = time.monotonic()
            self._logged_findings = len(exploration.findings)
            self._unlogged = ""
            note(text)
        elif exploration.coverage.planned and self._logged_s:
            self._unlogged = text

    def close(self) -> None:
        """Clear the line, or end the log with the last count, since runs add plans to the total."""
        if sys.stderr.isatty():
            print(CLEAR_LINE, end="", file=sys.stderr, flush=True)
        elif self._unlogged:
            note(self._unlogged)


def _describe_progress(exploration: Exploration) -> str:
    coverage, elapsed = exploration.coverage, f"{exploration.elapsed_s:.0f} s"
    if not coverage.planned:
        return f"{format_count(exploration.runs, 'run')} without faults done in {elapsed}"
    findings = format_count(len(exploration.findings), "finding")
    return f"{coverage.tried:,} of {format_count(coverage.planned, 'plan')} tried in {elapsed}, {findings}"


@dataclass(frozen=True)
class Report:
    """The results of exploring the program `name`. Each finding and each warning has its entry among the replays."""

    name: str
    exploration: Exploration
    directory: Path
    replays: Sequence[Replay]
    warning_replays: Sequence[Replay] = ()

    def write_files(self) -> None:
        """Write report.json and report.html."""
        (self.directory / "report.json").write_text(json.dumps(self.document(), indent=2) + "\n", encoding="utf-8")
        write_page(self.directory / HTML_REPORT, self.name, self.exploration, self.replays, self.warning_replays)

    def document(self) -> JsonObject:
        """Return what `--json` prints."""
        exploration = self.exploration
        coverage = exploration.coverage
        return {
            "verdict": exploration.verdict,
            "reason": exploration.reason,
            "runs": exploration.runs,
            "complete": exploration.is_complete,
            "coverage": {
                "planned": coverage.planned,
                "tried": coverage.tried,
                "requests": exploration.call_count,
                "classes": coverage.classes,
                "classes_tried": coverage.classes_tried,
                "judged": coverage.judged,
                "absorbed": coverage.absorbed,
                "reused": coverage.reused,
                **{result.replace(" ", "_"): coverage.totals[result] for result in Result},
            },
            "findings": list(map(_finding_document, exploration.findings, self.replays, strict=False)),
            "warnings": list(map(_finding_document, exploration.warnings, self.warning_replays, strict=False)),
            "harmless_races": [{"summary": entry.summary, "routes": entry.routes} for entry in exploration.race_notes],
            "unjudged_races": dict(exploration.unjudged),
            "accepted": dict(exploration.accepted),
            "excused": [
                {
                    "rule": entry.excuse.rule,
                    "subject": entry.excuse.subject,
                    "evidence": entry.excuse.evidence,
                    "place": entry.excuse.place,
                    "plan": entry.plan,
                    "count": entry.count,
                }
                for entry in exploration.excused.values()
            ],
            "undisturbed": [
                f"{describe_shape(shape)} of {shape.process}" for shape in coverage.undisturbed[:EXAMPLES_MAX]
            ],
            "remaining_s": round(exploration.remaining_s, 1),
            "gave_up": [
                {"faults": list(map(planned_fault_document, plan)), "reason": reason}
                for plan, reason in exploration.gave_up.items()
            ],
            "notes": list(exploration.notes.values()),
            "elapsed_s": round(exploration.elapsed_s, 3),
            "own_cost_s": round(exploration.own_cost_s, 3),
            "report": str(self.directory.absolute() / HTML_REPORT),
        }

    def summary(self) -> str:
        """Return the text for the terminal."""
        exploration = self.exploration
        label = "note" if exploration.has_failed else "incomplete"
        lines = [f"{label}: {exploration.shortfall}", ""] if exploration.shortfall else []
        lines += [*self._entry_lines(), *self._race_lines()]
        lines += [f"accepted {identifier}: {summary}" for identifier, summary in exploration.accepted.items()]
        lines += self._excuse_lines()
        lines += [f"note: {text}" for text in list(exploration.notes.values())[:TERMINAL_NOTES_MAX]]
        if exploration.failed_clean_run and (failure := exploration.failed_clean_run.failure):
            output = failure.run.output.splitlines()[-TERMINAL_OUTPUT_LINES_MAX:] or ["(nothing)"]
            lines += [f"last output of {failure.run.name}:", *(f"  {printable(line)}" for line in output)]
        lines += self._closing_lines()
        return _join_for_terminal(lines)

    def entries(self) -> str:
        """Return only the findings and the warnings of the summary."""
        return _join_for_terminal(self._entry_lines()).rstrip()

    def _entry_lines(self) -> list[str]:
        """Return each finding in full, and a line for each warning."""
        exploration = self.exploration
        lines = []
        for number, (finding, replay) in enumerate(zip(exploration.findings, self.replays, strict=True), 1):
            lines += [f"finding {number}: {finding.headline}", *_finding_lines(finding, replay), ""]
        return lines + [
            f"warning {number}: {warning.headline} Id {' '.join(warning.ids)}; replay with {replay.command}"
            for number, (warning, replay) in enumerate(zip(exploration.warnings, self.warning_replays, strict=True), 1)
        ]

    def _closing_lines(self) -> list[str]:
        """Return the verdict and the path of the page. An unfinished first round is called `incomplete`."""
        exploration = self.exploration
        verdict = f"verdict: {exploration.verdict}: {exploration.reason}"
        page = f"report:  {self.directory / HTML_REPORT}"
        if exploration.ran_out_in_first_round and not exploration.has_failed:
            return [page, f"incomplete: {exploration.reason}"]
        return [verdict, page]

    def _race_lines(self) -> list[str]:
        """Return a count of the notes, and the races that could not be judged."""
        exploration = self.exploration
        lines = []
        if exploration.race_notes:
            lines.append(f"note: the report lists {format_count(len(exploration.race_notes), 'minor race')}")
        unjudged = list(exploration.unjudged.items())[:TERMINAL_NOTES_MAX]
        return [*lines, *(f"not judged: {routes}: {reason}" for routes, reason in unjudged)]

    def _excuse_lines(self) -> list[str]:
        """Return one example for each rule, and one for each plan whose outcome may be intended."""
        groups: dict[tuple[str, str], list[Excused]] = defaultdict(list)
        for entry in self.exploration.excused.values():
            groups[entry.excuse.rule, entry.plan if entry.excuse.rule in MAY_BE_INTENDED else ""].append(entry)
        lines = []
        for (rule, _), (first, *others) in groups.items():
            heading = "differs, and may be intended" if rule in MAY_BE_INTENDED else "excused"
            lines.append(f"{heading} ({rule}): {first.text}" + (f" (and {len(others):,} more)" if others else ""))
        return lines[:TERMINAL_EXCUSES_MAX]


def _join_for_terminal(lines: Sequence[str]) -> str:
    """The lines quote the data of the program, which must not move the cursor or forge a line of the report."""
    return "\n".join(CONTROL_CHARACTERS.sub("", line.replace("\n", " ")) for line in lines)


def _finding_lines(finding: Finding, replay: Replay) -> list[str]:
    lines = [f"  {number}. {step}" for number, step in enumerate(finding.story, 1)]
    lines += [f"  clean:  {step}" for step in finding.clean_story]
    lines += [f"  error:  {error}" for error in finding.store_errors]
    lines.append(f"  fault:  {as_sentence(finding.trigger)}")
    lines += [f"  {run.title + ':':<11} {run.outcome}" for run in finding.comparison]
    lines += [f"  {remark}" for remark in finding.reservations]
    return [*lines, f"  remedy: {finding.remedy}", f"  replay: {replay.command}", f"  ids:    {' '.join(finding.ids)}"]


def _finding_document(finding: Finding, replay: Replay) -> JsonObject:
    return {
        "verdict": finding.evidence.result.value,
        "ids": list(finding.ids),
        "summary": finding.summary,
        "cause": finding.cause.key,
        "process": finding.process,
        "routes": finding.routes,
        "outcomes": {run.title: run.outcome for run in finding.comparison},
        "steps": list(finding.story),
        "clean_steps": list(finding.clean_story),
        "store_errors": list(finding.store_errors),
        "intermittent": finding.is_intermittent,
        "runs": finding.runs,
        "failed_runs": finding.failures,
        "may_be_intended": bool(finding.why_maybe_intended),
        "remedy": finding.remedy,
        "faults": list(map(planned_fault_document, finding.plan)),
        "differences": [
            {"change": difference.change.value, "place": difference.place, "text": difference.text}
            for difference in finding.damage[:DIFFERENCES_MAX]
        ],
        "also": list(map(describe_plan, finding.variants)),
        "replay": str(replay.path.absolute()),
    }
