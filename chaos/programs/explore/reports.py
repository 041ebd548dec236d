"""Present an exploration: its progress, a summary for the terminal, JSON, and the files of its directory."""

from __future__ import annotations

import json
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.base.report.page import HTML_REPORT
from tenfold.chaos.programs.explore.excuses import MAY_BE_INTENDED
from tenfold.chaos.programs.explore.exploration import EXAMPLES_MAX, Excused, Exploration
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.page import Replay, write_page
from tenfold.chaos.programs.explore.runs import Result
from tenfold.chaos.programs.explore.sentences import as_sentence, describe_plan, describe_shape
from tenfold.chaos.programs.runtime.plan_file import planned_fault_document
from tenfold.chaos.programs.runtime.terminal import (
    CONTROL_CHARACTERS,
    TERMINAL_NOTES_MAX,
    TERMINAL_OUTPUT_LINES_MAX,
    printable,
)
from tenfold.client.cli.output import note
from tenfold.client.cli.values import JsonObject

LOG_INTERVAL_S = 5.0
DIFFERENCES_MAX = 50
TERMINAL_EXCUSES_MAX = 15
CLEAR_LINE = "\r\x1b[K"


class ProgressLine:
    """Shows the plans tried and planned on stderr: in place on a terminal, and otherwise every few seconds."""

    def __init__(self) -> None:
        self._logged_s = 0.0
        self._logged_findings = 0
        self._unlogged = ""

    def update(self, exploration: Exploration) -> None:
        coverage = exploration.coverage
        if coverage.planned:
            text = (
                f"{coverage.tried:,} of {format_count(coverage.planned, 'plan')} tried in {exploration.elapsed_s:.0f} s"
            )
            text += f", {format_count(len(exploration.findings), 'finding')}"
        else:
            text = f"{format_count(exploration.runs, 'run')} without faults done in {exploration.elapsed_s:.0f} s"
        if sys.stderr.isatty():
            print(CLEAR_LINE + text, end=" ", file=sys.stderr, flush=True)
        elif time.monotonic() > self._logged_s + LOG_INTERVAL_S or len(exploration.findings) > self._logged_findings:
            self._logged_s = time.monotonic()
            self._logged_findings = len(exploration.findings)
            self._unlogged = ""
            note(text)
        elif coverage.planned and self._logged_s:
            self._unlogged = text

    def close(self) -> None:
        """Clear the line, or end the log with the last count, since runs add plans to the total."""
        if sys.stderr.isatty():
            print(CLEAR_LINE, end="", file=sys.stderr, flush=True)
        elif self._unlogged:
            note(self._unlogged)


@dataclass(frozen=True)
class Report:
    """The results of exploring the program `name`. `replays` has an entry for each finding."""

    name: str
    exploration: Exploration
    directory: Path
    replays: Sequence[Replay]

    def write_files(self) -> None:
        """Write report.json and report.html."""
        (self.directory / "report.json").write_text(json.dumps(self.document(), indent=2) + "\n", encoding="utf-8")
        write_page(self.directory / HTML_REPORT, self.name, self.exploration, self.replays)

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
            "findings": list(map(_finding_document, exploration.findings, self.replays)),
            "accepted": dict(exploration.accepted),
            "excused": [
                {
                    "rule": str(entry.excuse.rule),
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
        lines = [f"incomplete: {exploration.shortfall}", ""] if exploration.shortfall else []
        for number, (finding, replay) in enumerate(zip(exploration.findings, self.replays, strict=True), 1):
            lines += [f"finding {number}: {finding.headline}", *_finding_lines(finding, replay), ""]
        lines += [f"accepted {identifier}: {summary}" for identifier, summary in exploration.accepted.items()]
        lines += self._excuse_lines()
        lines += [f"note: {text}" for text in list(exploration.notes.values())[:TERMINAL_NOTES_MAX]]
        if exploration.failed_clean_run and (failure := exploration.failed_clean_run.failure):
            output = failure.run.output.splitlines()[-TERMINAL_OUTPUT_LINES_MAX:] or ["(nothing)"]
            lines += [f"last output of {failure.run.name}:", *(f"  {printable(line)}" for line in output)]
        lines += [f"verdict: {exploration.verdict}: {exploration.reason}", f"report:  {self.directory / HTML_REPORT}"]
        return "\n".join(CONTROL_CHARACTERS.sub("", line.replace("\n", " ")) for line in lines)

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


def _finding_lines(finding: Finding, replay: Replay) -> list[str]:
    lines = [f"  {number}. {step}" for number, step in enumerate(finding.story, 1)]
    lines.append(f"  fault:  {as_sentence(finding.trigger)}")
    lines += [f"  {remark}" for remark in finding.reservations]
    return [*lines, f"  remedy: {finding.remedy}", f"  replay: {replay.command}", f"  ids:    {' '.join(finding.ids)}"]


def _finding_document(finding: Finding, replay: Replay) -> JsonObject:
    return {
        "verdict": finding.evidence.result.value,
        "ids": list(finding.ids),
        "summary": finding.summary,
        "cause": finding.cause.key,
        "process": finding.process,
        "steps": list(finding.story),
        "intermittent": finding.is_intermittent,
        "runs": finding.runs,
        "failed_runs": finding.failures,
        "may_be_intended": bool(finding.doubt),
        "remedy": finding.remedy,
        "faults": list(map(planned_fault_document, finding.plan)),
        "differences": [
            {"change": difference.change.value, "place": difference.place, "text": difference.text}
            for difference in finding.damage[:DIFFERENCES_MAX]
        ],
        "also": list(map(describe_plan, finding.variants)),
        "replay": str(replay.path.absolute()),
    }
