"""The HTML report of an exploration: each finding with its diagrams, and a map of what was and was not tried."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from tenfold.chaos.base.report.markup import (
    Content,
    Html,
    badge,
    details,
    element,
    format_count,
    format_duration,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import Heading, Page
from tenfold.chaos.programs.explore.coverage import count_planned, count_tried
from tenfold.chaos.programs.explore.diagram import diagrams
from tenfold.chaos.programs.explore.exploration import Exploration
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.runs import FINDINGS, Result, Run
from tenfold.chaos.programs.explore.sentences import as_sentence, describe_plan

ROWS_MAX = 200
DIFFERENCES_MAX = 10
OUTPUT_CHARACTERS_MAX = 4000
TEXT_CHARACTERS_MAX = 600


class Replay(NamedTuple):
    """The file that repeats a finding, and the command that runs it."""

    path: Path
    command: str


def write_page(path: Path, name: str, exploration: Exploration, replays: Sequence[Replay]) -> None:
    findings = enumerate(zip(exploration.findings, replays, strict=True), 1)
    failed = exploration.failed_clean_run
    sections: list[Content] = [
        [finding_section(f"Finding {number}", finding, replay) for number, (finding, replay) in findings],
        section("The run without faults", "", _outputs(failed)) if failed else None,
        coverage_section("What was tried", exploration) if exploration.clean else None,
        _excused_section(exploration) if exploration.excused else None,
        _gave_up_section(exploration) if exploration.gave_up else None,
    ]
    Page(exploration.elapsed_s, []).write(path, _heading(name, exploration), sections)


def _heading(name: str, exploration: Exploration) -> Heading:
    tones: dict[str, Literal["good", "warning", "bad"]] = {"ok": "good", "unknown": "warning"}
    coverage = exploration.coverage
    figures = [
        ("Findings", f"{len(exploration.findings):,}"),
        ("Requests in a clean run", f"{exploration.call_count:,}"),
        ("Plans tried", f"{coverage.tried:,} of {coverage.planned:,}"),
        ("Classes tried", f"{coverage.classes_tried:,} of {coverage.classes:,}"),
        ("Runs", f"{exploration.runs:,}"),
    ]
    is_incomplete = bool(exploration.shortfall) and not exploration.findings
    # A page with findings leads with what happened, and says afterwards how much was tried.
    lead, *others = [*(finding.headline for finding in exploration.findings[:1]), exploration.reason]
    remarks = filter(None, (*others, exploration.shortfall, *exploration.notes.values()))
    return Heading(
        f"Exploration of {name} · {format_duration(exploration.elapsed_s)}",
        "Incomplete" if is_incomplete else exploration.verdict.capitalize(),
        "warning" if is_incomplete else tones.get(exploration.verdict, "bad"),
        as_sentence(shorten(lead, TEXT_CHARACTERS_MAX)),
        [as_sentence(shorten(text, TEXT_CHARACTERS_MAX)) for text in remarks],
        figures,
    )


def finding_section(title: str, finding: Finding, replay: Replay) -> Html:
    evidence = finding.evidence
    differences = finding.damage
    rows = [
        (difference.change, difference.text, element("code", difference.place))
        for difference in differences[:DIFFERENCES_MAX]
    ]
    variants = (element("li", describe_plan(plan)) for plan in finding.variants[:ROWS_MAX])
    variants_title = f"{format_count(len(finding.variants), 'other plan')} with the same cause"
    recurrence = f"It failed in {finding.failures} of {format_count(finding.runs, 'run')}. To replay it:"
    return section(
        title,
        "",
        element("p.summary", finding.headline),
        element("ol", (element("li", step) for step in finding.story)) if finding.story else None,
        element("p", element("strong", "Fault: "), as_sentence(finding.trigger)),
        [element("p", remark) for remark in finding.reservations],
        element("p", element("strong", "Remedy: "), finding.remedy),
        diagrams(finding),
        table(("Data", "Compared with a clean run", "Place"), rows) if rows else None,
        omission(len(rows), len(differences), "differences"),
        _outputs(evidence.run),
        details(variants_title, element("ul", variants)) if finding.variants else None,
        element("p.muted", recurrence),
        element("pre", replay.command),
    )


def _outputs(run: Run) -> list[Html]:
    """Return the end of each command's output. That of the failed command is open."""
    return [
        details(
            f"Output of {command.name}",
            element("pre", command.output[-OUTPUT_CHARACTERS_MAX:]),
            is_open=run.failure is not None and command.start_s == run.failure.run.start_s,
        )
        for command in run.commands[-ROWS_MAX:]
        if command.output.strip()
    ]


def coverage_section(title: str, exploration: Exploration) -> Html:
    cells = exploration.coverage.cells
    counts = {shape: calls.count for run in exploration.clean for shape, calls in run.trace.shapes.items()}
    shapes = [shape for shape in {**counts, **cells} if counts.get(shape) or shape in cells]
    columns = list(dict.fromkeys(column for row in cells.values() for column in row))
    rows: list[list[Content]] = []
    for shape in shapes[:ROWS_MAX]:
        arguments = element("code", shorten(f"{shape.resource} {shape.form}", TEXT_CHARACTERS_MAX))
        request: Content = [f"{shape.protocol} ", element("strong", shape.operation), " ", arguments]
        results = [_cell(cells.get(shape, {}).get(column, Counter())) for column in columns]
        rows.append([shape.process, request, counts.get(shape) or "after a fault", *results])
    legend: Content = [
        "A plan is a fault at one request, or two of them. A cell has the plans that were tried and planned: ",
        [badge("all tried", "good"), " ", badge("the program gave up", "0"), " "],
        [badge("not all tried", "warning"), " ", badge("finding", "bad")],
        ". An empty cell has no plan. Other inputs, orders and combinations of faults were not tried.",
    ]
    return section(
        title,
        legend,
        element("div.coverage", table(["Process", "Request", "Calls", *columns], rows, numbers=["Calls"])),
        omission(len(rows), len(shapes), "shapes of requests"),
    )


def _cell(results: Counter[Result]) -> Html | str:
    tried, planned = count_tried(results), count_planned(results)
    if not planned:
        return ""
    if any(results[result] for result in FINDINGS):
        tone = "bad"
    elif tried < planned or results[Result.UNCONFIRMED] or results[Result.ACCEPTED]:
        tone = "warning"
    else:
        tone = "0" if results[Result.GAVE_UP] or results[Result.DELAYED] else "good"
    breakdown = ", ".join(f"{count:,} {result}" for result, count in results.items() if count)
    return element("span", badge(f"{tried:,}/{planned:,}", tone), title=breakdown)


def _excused_section(exploration: Exploration) -> Html:
    entries = list(exploration.excused.values())
    rows = [
        (element("code", entry.excuse.rule), entry.excuse.subject, entry.excuse.evidence, entry.plan, entry.count)
        for entry in entries[:ROWS_MAX]
    ]
    return section(
        "What was excused",
        "These failures and differences do not count as findings. Each has its rule, and what was observed.",
        table(("Rule", "What", "Evidence", "First plan", "Times"), rows, numbers=["Times"]),
        omission(len(rows), len(entries), "excuses"),
    )


def _gave_up_section(exploration: Exploration) -> Html:
    rows = [(describe_plan(plan), reason) for plan, reason in exploration.gave_up.items()]
    options = "--invariant checks such runs, --rerun runs the command again, and --strict"
    return section(
        "Where the program gave up",
        "It failed openly, so its data was not checked. "
        f"{'--tenfold-strict' if exploration.is_of_test else options} makes each of them a finding.",
        details(format_count(exploration.coverage.totals[Result.GAVE_UP], "plan"), table(("Plan", "Result"), rows)),
    )
