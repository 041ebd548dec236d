"""The HTML report of an exploration, from top to bottom:

1. The verdict, with the first finding as its lead sentence.
2. Each finding and warning: its steps, its remedy, two sequence diagrams, the data that differs and its replay command.
3. The coverage table, with a row for each shape of request and a column for each kind of fault.
4. What was excused, and where the program gave up.

All text of the user's program goes through `element`, which escapes it. The limits below keep the page small for a
search of any size.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from tenfold.chaos.base.report.markup import (
    Block,
    Content,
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
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.exploration import Exploration
from tenfold.extensions.explorer.explore.planning.coverage import count_planned, count_tried
from tenfold.extensions.explorer.explore.reporting.diagram import diagrams
from tenfold.extensions.explorer.explore.runs import FINDINGS, Result, Run
from tenfold.extensions.explorer.explore.sentences import as_sentence, describe_plan

ROWS_MAX = 200
DIFFERENCES_MAX = 10
OUTPUT_CHARACTERS_MAX = 4000
TEXT_CHARACTERS_MAX = 600
NEUTRAL_TONE = "0"
"""A numbered tone is a colour for charts, which means neither good nor bad."""


class Replay(NamedTuple):
    """The file that repeats a finding, and the command that runs it."""

    path: Path
    command: str


def write_page(
    path: Path, name: str, exploration: Exploration, replays: Sequence[Replay], warning_replays: Sequence[Replay] = ()
) -> None:
    """Write the report on the program `name`. `replays` has an entry for each finding."""
    sections: list[Content] = []
    for level, entries, own_replays in (
        ("Finding", exploration.findings, replays),
        ("Warning", exploration.warnings, warning_replays),
    ):
        for number, (entry, replay) in enumerate(zip(entries, own_replays, strict=True), 1):
            title = level if exploration.is_of_test else f"{level} {number}"  # The suite's page has the numbers.
            sections.append(finding_section(title, entry, replay))
    if exploration.race_notes or exploration.unjudged:
        sections.append(_other_races_section(exploration))
    if exploration.failed_clean_run:
        sections.append(section("The run without faults", "", _outputs(exploration.failed_clean_run)))
    if exploration.clean:
        sections.append(coverage_section("What was tried", exploration))
    if exploration.excused:
        sections.append(_excused_section(exploration))
    if exploration.gave_up:
        sections.append(_gave_up_section(exploration))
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
    headlines = [finding.headline for finding in exploration.findings[:1]]
    lead, *after_lead = [*headlines, exploration.reason]
    remarks = filter(None, (*after_lead, exploration.shortfall, *exploration.notes.values()))
    return Heading(
        f"Exploration of {name} · {format_duration(exploration.elapsed_s)}",
        "Incomplete" if is_incomplete else exploration.verdict.capitalize(),
        "warning" if is_incomplete else tones.get(exploration.verdict, "bad"),
        as_sentence(shorten(lead, TEXT_CHARACTERS_MAX)),
        [as_sentence(shorten(text, TEXT_CHARACTERS_MAX)) for text in remarks],
        figures,
    )


def finding_section(title: str, finding: Finding, replay: Replay) -> Block:
    return section(title, "", finding_content(finding, replay))


def finding_content(finding: Finding, replay: Replay) -> Content:
    """Return all that a page says about one finding."""
    evidence = finding.evidence
    differences = finding.damage
    rows = [
        (difference.change, difference.text, element("code", difference.place))
        for difference in differences[:DIFFERENCES_MAX]
    ]
    outcomes = [(run.title, run.outcome) for run in finding.comparison]
    variants = (element("li", describe_plan(plan)) for plan in finding.variants[:ROWS_MAX])
    variants_title = f"{format_count(len(finding.variants), 'other plan')} with the same cause"
    recurrence = f"It failed in {finding.failures} of {format_count(finding.runs, 'run')}. To replay it:"
    return (
        element("p.summary", finding.headline),
        _numbered(finding.story),
        [element("p", "In a clean run:"), _numbered(finding.clean_story)] if finding.clean_story else None,
        [element("p", element("strong", "Error: "), error) for error in finding.store_errors],
        element("p", element("strong", "Fault: "), as_sentence(finding.trigger)),
        [element("p", remark) for remark in finding.reservations],
        element("p", element("strong", "Remedy: "), finding.remedy),
        table(("Order", "Statuses and effects"), outcomes) if outcomes else None,
        diagrams(finding),
        table(("Data", f"Compared with a {'serial' if outcomes else 'clean'} run", "Place"), rows) if rows else None,
        omission(len(rows), len(differences), "differences"),
        _outputs(evidence.run),
        details(variants_title, element("ul", variants)) if finding.variants else None,
        element("p.muted", recurrence),
        element("pre", replay.command),
    )


def _numbered(sentences: Sequence[str]) -> Block:
    return element("ol", (element("li", _with_code(sentence)) for sentence in sentences))


def _with_code(sentence: str) -> Content:
    """Return a sentence with a `code` element for each text between backticks."""
    parts = sentence.split("`")
    if len(parts) % 2 == 0:  # A quoted statement has a backtick of its own.
        return sentence
    return [element("code", part) if position % 2 else part for position, part in enumerate(parts)]


def _outputs(run: Run) -> list[Block]:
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


def coverage_section(title: str, exploration: Exploration) -> Block:
    """Return the table of what was tried. A shape that no clean run has was sent only after a fault."""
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
        [badge("all tried", "good"), " ", badge("the program gave up", NEUTRAL_TONE), " "],
        [badge("not all tried", "warning"), " ", badge("finding", "bad")],
        ". An empty cell has no plan. Other inputs, orders and combinations of faults were not tried.",
    ]
    return section(
        title,
        legend,
        element("div.coverage", table(["Process", "Request", "Calls", *columns], rows, numbers=["Calls"])),
        omission(len(rows), len(shapes), "shapes of requests"),
    )


def _cell(results: Counter[Result]) -> Block | str:
    """Return "tried/planned" for one shape and one kind of fault, in the colour of its worst result."""
    tried, planned = count_tried(results), count_planned(results)
    if not planned:
        return ""
    if any(results[result] for result in FINDINGS):
        tone = "bad"
    elif tried < planned or any(results[result] for result in (Result.UNCONFIRMED, Result.ACCEPTED, Result.WARNING)):
        tone = "warning"
    elif results[Result.GAVE_UP] or results[Result.DELAYED]:
        tone = NEUTRAL_TONE
    else:
        tone = "good"
    breakdown = ", ".join(f"{count:,} {result}" for result, count in results.items() if count)
    return element("span", badge(f"{tried:,}/{planned:,}", tone), title=breakdown)


def _other_races_section(exploration: Exploration) -> Block:
    rows = [(", ".join(entry.routes), "minor", entry.summary) for entry in exploration.race_notes]
    rows += [(routes, "not judged", as_sentence(reason)) for routes, reason in exploration.unjudged.items()]
    return section(
        "Other races between HTTP requests",
        "These leave the stored data right, or could not be compared with a serial order.",
        table(("Routes", "Result", "Reason"), rows[:ROWS_MAX]),
        omission(min(len(rows), ROWS_MAX), len(rows), "races"),
    )


def _excused_section(exploration: Exploration) -> Block:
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


def _gave_up_section(exploration: Exploration) -> Block:
    rows = [(describe_plan(plan), reason) for plan, reason in exploration.gave_up.items()]
    if exploration.is_of_test:
        advice = "Only half-done work and doubled writes count then. --tenfold-strict"
    else:
        advice = "Its data was not checked. --invariant checks such runs, --rerun runs the command again, and --strict"
    return section(
        "Where the program gave up",
        f"It failed openly. {advice} makes each of them a finding.",
        details(format_count(exploration.coverage.totals[Result.GAVE_UP], "plan"), table(("Plan", "Result"), rows)),
    )
