"""Build the sections of the replication benchmark's report and its document.

A topic is one question of the report. A sweep varies one setting and becomes one chart. A check compares a latency
under an injected delay with the theoretical minimum plus the latency without that delay.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from tenfold.bench.harness.charts import SECONDS_PER_MS, trace_figures
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.harness.report import QUICK_CAUTION, describe_machine
from tenfold.bench.harness.text import format_ms, format_range_ms
from tenfold.bench.studies.replication.findings import TOLERANCE, TOPICS, summarize_checks
from tenfold.bench.studies.replication.plan import COMBINED_TOPIC, HEADLINE_TOPICS, Metric, Sweep
from tenfold.bench.studies.replication.results import Check, Results
from tenfold.bench.studies.replication.tables import (
    Figures,
    tabulate_bandwidth,
    tabulate_counts,
    tabulate_follower_faults,
    tabulate_modes,
    tabulate_recovery,
)
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    badge,
    bullets,
    details,
    element,
    off_screen,
    section,
    table,
)
from tenfold.chaos.base.report.page import CurveChart, Heading, Page, Series

CHECK_COLUMNS = ("write", "injected delay", "minimum", "without delay", "their sum", "measured", "verdict")
NUMERIC_CHECK_COLUMNS = ("minimum", "without delay", "their sum", "measured")


class Section(NamedTuple):
    """The findings of one topic, and its tables. A topic with sweeps starts with one for each."""

    topic: str
    question: str
    findings: Sequence[str]
    tables: Sequence[Figures]

    def to_document(self) -> dict[str, object]:
        return {**self._asdict(), "tables": [sweep_table._asdict() for sweep_table in self.tables]}


def build_sections(results: Results) -> list[Section]:
    """Return a section with findings and tables for each topic that the plan varies."""
    tables = {name: [_tabulate(results, sweep) for sweep in sweeps] for name, sweeps in results.plan.sweeps().items()}
    if results.follower_faults:
        tables["followers"].append(tabulate_follower_faults(results))
    if results.recovery:
        tables["recovery"] = [tabulate_recovery(results)]
    if results.bandwidth:
        tables["bandwidth"] = [tabulate_bandwidth(results)]
    if results.counts:
        tables["counts"] = [tabulate_counts(results)]
    if results.modes:
        tables["modes"] = [tabulate_modes(results)]
    return [Section(name, TOPICS[name].question, TOPICS[name].find(results), tables[name]) for name in tables]


def _tabulate(results: Results, sweep: Sweep) -> Figures:
    """Return a sweep as a table, with a row for each of its lines and each of its theoretical minimums."""
    rows = []
    for label, cases in sweep.lines.items():
        figures = [results.figure(case, sweep.metric) if case.is_possible else None for case in cases]
        rows.append([label, *(_format_figure(figure, sweep.metric) for figure in figures)])
    for label, cases in sweep.minimums.items():
        rows.append([label, *(format_ms(case.minimum_ms(results.disk_fsync_ms)) for case in cases)])
    return Figures(sweep.title, ["", *sweep.ticks], rows)


def _format_figure(figure: Figure | None, metric: Metric) -> str:
    """Format a median with the range of its rounds, as in "2.1 ms (1.9 to 2.6)". None is an impossible case."""
    if figure is None:
        return "-"
    if metric is Metric.THROUGHPUT:
        return f"{figure.median:,.0f} ({figure.low:,.0f} to {figure.high:,.0f})"
    return f"{format_ms(figure.median)} ({format_range_ms(figure).removesuffix(' ms')})"


def _format_check(check: Check) -> list[str]:
    """Return the cells of a check, in the order of `CHECK_COLUMNS`."""
    setup = check.case.setup
    delay = f"round trip {setup.rtt_ms:g} ms" if setup.rtt_ms else f"fsync {setup.fsync_ms:g} ms"
    latencies = map(format_ms, (check.minimum_ms, check.undelayed_ms, check.expected_ms, check.measured_ms))
    return [check.case.work_name, delay, *latencies, check.verdict]


def build_document(
    results: Results, sections: Sequence[Section], detailed_topics: Collection[str] = (), appendix: Content = None
) -> Document:
    """The terminal shows the answers of the heading, and the `detailed_topics` with their tables."""
    page = Page()
    cards = [_render_section(page, results, part, is_detailed=part.topic in detailed_topics) for part in sections]
    checks = _render_checks(results)
    ending = [off_screen(checks) if results.plan.is_quick else checks, appendix, _render_method(results)]
    return Document(_build_heading(results, sections), [cards, ending], page)


def _headline_topics(results: Results) -> Sequence[str]:
    return (COMBINED_TOPIC, *(results.plan.only or HEADLINE_TOPICS))


def _build_heading(results: Results, sections: Sequence[Section]) -> Heading:
    """Return the top of the page, which warns if a request failed or a latency is outside the tolerance."""
    machine = describe_machine()
    failures = results.count_failures()
    is_correct = not failures and not any(result.is_violation for result in results.modes)
    is_as_expected = is_correct and all(check.is_within for check in results.checks())
    answers = {part.topic: part.findings[0] for part in sections if part.topic in _headline_topics(results)}
    warning = "Some results below are unexpected. If other programs were running, measure again without them."
    subject = "Measured on this host, with one real process for each replica." if is_as_expected else warning
    return Heading(
        subject=f"{QUICK_CAUTION} {subject}" if results.plan.is_quick else subject,
        verdict="What replication costs",
        tone="good" if is_as_expected and not results.plan.is_quick else "warning",
        sentence="A commit waits for the nearest majority and for an fsync.",
        notes=[
            *((element("strong", TOPICS[topic].question), " ", answer) for topic, answer in answers.items()),
            *([f"Failed requests: {failures:,}."] if failures else []),
        ],
        figures=[
            ("cores for all nodes and the client", str(machine["cpus"])),
            (f"fsync on {machine['file_system']}", format_ms(results.disk_fsync_ms)),
            ("Python", str(machine["python"])),
        ],
    )


def _render_section(page: Page, results: Results, part: Section, *, is_detailed: bool) -> Block:
    """Return a topic's card: its answer and first figure, and then the rest, which is folded unless `is_detailed`."""
    answer, *further_findings = part.findings
    figures = _render_figures(page, results, part, is_open=is_detailed)
    explanation = off_screen(element("p.muted", TOPICS[part.topic].explanation), bullets(further_findings))
    rest = details("Explanation, charts and figures", explanation, figures[1:], is_open=is_detailed)
    lead = off_screen(element("p", answer)) if part.topic in _headline_topics(results) else element("p", answer)
    card = section(part.question, None, lead, figures[:1], rest)
    return card if is_detailed else off_screen(card)


def _render_figures(page: Page, results: Results, part: Section, *, is_open: bool) -> list[Content]:
    """Return the tables that belong to no sweep, and a chart with a table for each sweep."""
    sweeps = results.plan.sweeps().get(part.topic, ())
    tables = [
        element("article", element("h3", title), table(columns, rows, numbers=columns[1:]))
        for title, columns, rows in part.tables[len(sweeps) :]
    ]
    charts = [
        element(
            "article",
            element("h3", sweep.title),
            page.chart(_build_chart(results, sweep)),
            details("Figures, with their lowest and highest round", table(columns, rows, sweep.ticks), is_open=is_open),
        )
        for sweep, (_, columns, rows) in zip(sweeps, part.tables, strict=False)
    ]
    return [*tables, *charts]


def _build_chart(results: Results, sweep: Sweep) -> CurveChart:
    """Return a sweep's chart, with a solid line for each measured series and a dashed one for each minimum."""
    positions = sweep.positions or range(len(sweep.ticks))
    is_latency = sweep.metric is not Metric.THROUGHPUT
    scale = SECONDS_PER_MS if is_latency else 1
    series = []
    # A tone is the number of a colour, and a dash is the number of a line pattern, of which 0 is solid.
    for tone, (label, cases) in enumerate(sweep.lines.items()):
        figures = [results.figure(case, sweep.metric) if case.is_possible else None for case in cases]
        series.append(trace_figures(label, dict(zip(positions, figures, strict=True)), tone, scale=scale))
    for dash, (label, cases) in enumerate(sweep.minimums.items(), 1):
        values = [scale * case.minimum_ms(results.disk_fsync_ms) for case in cases]
        series.append(Series(label, list(zip(positions, values, strict=True)), "muted", dash))
    ticks = list(zip(positions, sweep.ticks, strict=True))
    return CurveChart(sweep.title, series, ticks, is_latency)


def _render_checks(results: Results) -> Block | None:
    """Return the table that compares latencies with their theoretical minimum, or None if no delay was injected."""
    rows: list[list[Content]] = []
    for check in results.checks():
        *cells, verdict = _format_check(check)
        rows.append([*cells, badge(verdict, "good" if check.is_within else "warning")])
    if not rows:
        return None
    introduction = (
        "With a delay injected, a commit should take the theoretical minimum plus the latency without delay, within "
        f"{TOLERANCE}. A protocol that spent an extra round trip would be slower by the whole delay. A busy machine "
        "can cause deviations in either direction. The minimum here counts only the injected delay."
    )
    checks = table(CHECK_COLUMNS, rows, numbers=NUMERIC_CHECK_COLUMNS)
    folded = details("Explanation and figures", element("p.muted", introduction), checks)
    return section("How close is each service to the minimum?", None, element("p", summarize_checks(results)), folded)


def _render_method(results: Results) -> Block:
    """Return the section that describes how the figures were measured."""
    plan = results.plan
    return section(
        "How this was measured",
        "Each cluster has one real process per replica on this host, a single shard, and fsync on. Unless a chart "
        "says otherwise, there are three replicas, one caller and values of 100 bytes. The charts show each point's "
        "median round, and a bar from its lowest round to its highest. A line is faint where two such ranges overlap. "
        f"Each point has {plan.rounds} rounds of at least {plan.seconds:g} s, and all answers share one baseline. Two "
        "figures count as different only if their ratio, round by round, is further from 1 than its noise and than "
        "10%. For steadier figures, raise --seconds and --rounds.",
    )
