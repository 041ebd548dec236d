"""The part of a run's report that its `CheckResult` alone determines: the heading, the findings and the tables.

The terminal shows only this part, and `experiment_page.py` adds what needs the history. There are three categories of
findings: violations, questions that the history leaves undecided, and reasons to have low confidence in the verdict.
"""

from collections.abc import Iterator, Mapping, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Literal

from tenfold.chaos.base.outage import OutageCause, headline_outages, merge_outages
from tenfold.chaos.base.report.clock import counting_from
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    Detail,
    badge,
    bullets,
    details,
    element,
    format_count,
    format_duration,
    off_screen,
    one_line,
    section,
    shorten,
    table,
    text_only,
)
from tenfold.chaos.base.report.page import HTML_REPORT, Heading
from tenfold.chaos.base.report.terminal import INDENT, LABEL_WIDTH
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.selftest.checkers.coverage import BUSY_HINT
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.overload import DISTORTING_SHARE
from tenfold.chaos.selftest.checkers.result import CheckResult, describe_writes
from tenfold.chaos.selftest.report.cases import by_turns
from tenfold.chaos.selftest.report.guarantee_table import (
    guarantee_table,
    guarantees_section,
    is_open_or_violated,
    undecided_lines,
)
from tenfold.chaos.selftest.report.lock_waits import lock_waits_section
from tenfold.chaos.selftest.report.node_faults import count_by_noun, count_faults, describe_faults, of_holders
from tenfold.chaos.selftest.report.outage_lines import describe_outage, outage_lines, outages_section
from tenfold.chaos.selftest.report.services import (
    SERVICE_COLUMNS,
    WORKLOAD_FILE,
    describe_lock_expiry,
    describe_partial_scope,
    service_of,
    service_rows,
)
from tenfold.chaos.selftest.report.timeline_table import timeline_section
from tenfold.chaos.selftest.report.violations import (
    count_wanted_lines,
    explain_violations,
    fit_explanations,
    number_steps,
)
from tenfold.chaos.selftest.report.zones import zones_section

# These limits keep a report small, however many violations the run had.
FINDINGS_MAX = 100
FINDING_CHARACTERS_MAX = 400
SENTENCE_CHARACTERS_MAX = 220
NOTES_MAX = 3
OTHER_OUTAGES_MAX = 3
STORIES_MAX = 50
EXPLANATION_LINES_MIN = 12
EXPLANATION_LINES_MAX = 34
SCREEN_SERVICES_MAX = 8
SCREEN_FAULTS_MAX = 4
REPLAY = "replay"
TONES: Mapping[str, Literal["good", "warning", "bad"]] = {"ok": "good", "violation": "bad", "unknown": "warning"}


def format_summary(check: CheckResult, report_path: Path | None = None, *, verbose: bool = False) -> str:
    """Return the text for the terminal, which begins with the verdict and ends with the path of the page.

    `report_path` is the Markdown report, beside which the page lies. It is None if no reports were written.
    """
    document = Document(build_heading(check), [leading_sections(check), further_sections(check)])
    files = [*(figure for figure in check.figures if figure[0] == REPLAY), ("history", check.result.history)]
    ending = [f"{INDENT}{label:<{LABEL_WIDTH}} {value}" for label, value in files]
    if report_path is not None:
        ending.append(f"report with charts: {report_path.with_name(HTML_REPORT)}")
    return "\n".join([document.to_text(Detail.TEXT if verbose else Detail.SCREEN), "", *ending])


def build_heading(check: CheckResult) -> Heading:
    """Return the verdict, and what became of the data and of the clients under which faults."""
    limit = 1 if check.violations else NOTES_MAX
    notes = [
        *filter(None, [check.explanation]),
        *_first_findings("undecided: ", check.undecided, limit),
        *_first_findings("", undecided_lines(check.guarantees, check.undecided), NOTES_MAX),
        *_first_findings(f"{check.low_confidence_label}: ", check.shown_low_confidence_reasons, limit),
    ]
    overload = _describe_overload(check)
    with counting_from(check.zero_s):
        account = [(label, lines) for label, lines in _give_account(check) if any(lines)]
        sentence = "; ".join(filter(None, [_explain_verdict(check), describe_partial_scope(check.guarantees)]))
    return Heading(
        subject=f"cluster: {check.settings}" if check.settings else "",
        verdict=f"verdict: {check.result.verdict}",
        tone=TONES[check.result.verdict],
        sentence=sentence,
        notes=[note.removesuffix(BUSY_HINT) if overload else note for note in notes],
        figures=[] if check.is_of_program else _main_figures(check),
        account=account,
        warning=overload,
    )


def _explain_verdict(check: CheckResult) -> str:
    if check.result.verdict is Verdict.OK:
        return check.promise
    if not check.violations:
        return "no violation was found, but the run is inconclusive"
    headline = next((witness.headline for witness in check.witnesses()), "")
    return shorten(headline, SENTENCE_CHARACTERS_MAX).rstrip(".") or "the history shows that a guarantee was broken"


def _describe_overload(check: CheckResult) -> str:
    """This is the only place that names an overloaded host, so the account leaves out the outages that it caused."""
    share = max(run.overloaded_share for run in (check, *check.groups.values()))
    outages_s = [outage.duration_s for outage in merge_outages(check.outages) if outage.cause is OutageCause.OVERLOAD]
    if share < DISTORTING_SHARE and not outages_s:
        return ""
    effects = ["distorts all latencies"] if share >= DISTORTING_SHARE else []
    if outages_s:
        effects.append(f"caused {format_count(len(outages_s), 'outage')} of up to {format_duration(max(outages_s))}")
    length = f"for {share:.0%} of the run" if share >= DISTORTING_SHARE else "at times"
    return f"The host was overloaded {length}, which {' and '.join(effects)}."


def _give_account(check: CheckResult) -> Iterator[tuple[str, Sequence[str]]]:
    outages = [outage for outage in merge_outages(check.outages) if outage.cause is not OutageCause.OVERLOAD]
    if check.is_of_program:  # Its operations need not be writes, and its story has the faults.
        yield from ((label, [str(value)]) for label, value in check.figures if label != REPLAY)
        yield "outages", outage_lines(outages)
        return
    writes = describe_writes(check.result)
    if check.violations and not check.result.acknowledged_lost:
        writes += ", not counting what the violations below describe"
    yield "acknowledged writes", [writes]
    yield "lock expiry", [describe_lock_expiry(check)]

    def describe(faults: Sequence[FaultPeriod], earlier: Mapping[str, int]) -> str:
        """Each group has a clock of its own."""
        return count_faults(faults, earlier) if earlier or check.groups else describe_faults(faults, check.timeline)

    yield "faults of nodes", [describe(_faults_of_nodes(check), check.earlier.node_faults) or "none"]
    yield "faults of lock holders", [describe(of_holders(_all_faults(check)), check.earlier.holder_faults)]
    yield "skipped", [str(value) for label, value in check.figures if label == "skipped"]
    longest_ms = check.result.max_unavailable_ms
    headline = [one for one in headline_outages(outages) if round(1000 * one.duration_s, 1) == longest_ms][:1]
    longest = format_duration(longest_ms / 1000) if longest_ms else "none"
    if len(headline_outages(outages)) < len(outages):
        longest += ", for the clients that were not cut off themselves"
    yield "longest outage", [longest, *map(describe_outage, headline)]
    yield "other outages", outage_lines([one for one in outages if one not in headline], OTHER_OUTAGES_MAX)


def _all_faults(check: CheckResult) -> list[FaultPeriod]:
    return [fault for run in (check, *check.groups.values()) for fault in run.faults]


def _faults_of_nodes(check: CheckResult) -> list[FaultPeriod]:
    return [fault for fault in _all_faults(check) if not fault.is_of_holder]


def _main_figures(check: CheckResult) -> list[tuple[str, str]]:
    counts = {
        **({"Violations": len(check.violations)} if check.violations else {}),
        "Operations": check.result.operations,
        "Unknown outcomes": check.result.unknown,
        "Faults of nodes": count_by_noun(_faults_of_nodes(check), check.earlier.node_faults).total(),
        "Outages": len(merge_outages(check.outages)) + check.earlier.outages,
    }
    return [(label, f"{count:,}") for label, count in counts.items()]


def leading_sections(check: CheckResult) -> Content:
    """Return the sections that come before the charts."""
    if check.is_of_program:
        headline, *steps = story_lines(check) or [""]
        findings = bullets(_first_findings("", check.violations, NOTES_MAX))
        story = [element("p", headline), element("pre", "\n".join(step.removeprefix(INDENT) for step in steps))]
        return [text_only(section("Violations", "", story if steps else None, findings)), zones_section(check.zones)]
    explanations = explain_violations(check)
    lines_max = max(EXPLANATION_LINES_MIN, min(count_wanted_lines(explanations), EXPLANATION_LINES_MAX))
    violations = section("Violations", "", fit_explanations(explanations, lines_max)) if explanations else None
    return [violations, zones_section(check.zones)]


def further_sections(check: CheckResult) -> Content:
    figures = [(label, str(value)) for label, value in check.figures if label != REPLAY]
    return [
        lock_waits_section(check),
        timeline_section(check.timeline, SCREEN_FAULTS_MAX),
        _own_guarantees(check) if check.is_of_program else _services_section(check),
        off_screen(
            outages_section(check.outages),
            guarantees_section(check.guarantees),
            text_only(
                section("Stories", "", (element("pre", "\n".join(lines)) for lines in _stories(check, STORIES_MAX)))
            ),
            _findings_section(check),
            section("Figures", "", details("All figures of the checker", table(["figure", "value"], figures))),
        ),
    ]


def _own_guarantees(check: CheckResult) -> Block:
    rows = [row for row in check.guarantees if service_of(row.name) == WORKLOAD_FILE or is_open_or_violated(row)]
    return section("Guarantees of the workload", "", guarantee_table(rows))


def _services_section(check: CheckResult) -> Block | None:
    rows = list(service_rows(check))
    if len(rows) > SCREEN_SERVICES_MAX:
        rows.sort(key=lambda row: (row.result != Verdict.VIOLATION, row.result != Verdict.UNKNOWN))
    cells: list[list[Content]] = [
        [element("strong", row.service), badge(row.result, TONES.get(row.result, "muted")), row.guarantees, row.writes]
        for row in rows
    ]
    return section("Services", "", table(SERVICE_COLUMNS, cells, screen_rows=SCREEN_SERVICES_MAX)) if rows else None


def _findings_section(check: CheckResult) -> Block | None:
    """In a run of several workloads, each violation begins with the name of its own, and they take turns."""
    has_names = len(check.workloads) > 1
    violations = by_turns(check.violations, lambda text: text.partition(":")[0]) if has_names else check.violations
    findings = [
        *_first_findings("", violations, FINDINGS_MAX),
        *_first_findings("undecided: ", check.undecided, FINDINGS_MAX),
        *_first_findings(f"{check.low_confidence_label}: ", check.shown_low_confidence_reasons, FINDINGS_MAX),
    ]
    return section("Findings", "", details("All findings", bullets(findings))) if findings else None


def _first_findings(prefix: str, findings: Sequence[str], limit: int) -> Iterator[str]:
    yield from (prefix + shorten(finding, FINDING_CHARACTERS_MAX) for finding in findings[:limit])
    if len(findings) > limit:
        yield f"{prefix}and {len(findings) - limit} more"


def story_lines(check: CheckResult) -> list[str]:
    """Return the headline and the numbered steps of the first violation that has a story, if one has."""
    return next(iter(_stories(check, 1)), [])


def _stories(check: CheckResult, limit: int) -> list[list[str]]:
    """Return the lines of each story. Of those with the same guarantee and headline, only the first is shown.

    Every service has its first story before any has its second.
    """
    stories: dict[tuple[str, str], list[str]] = {}
    with counting_from(check.zero_s):
        for witness in check.witnesses() if check.violations else ():
            if witness.story:
                steps = witness.program.splitlines() or number_steps(witness)
                lines = [f"{witness.headline or witness.text}:", *(INDENT + step for step in steps)]
                stories.setdefault((witness.guarantee, witness.headline), list(map(one_line, lines)))
    return [stories[key] for key in by_turns(stories, itemgetter(0))[:limit]]
