"""The HTML report of `tenfold chaos test`. It is meant to explain a failure without any other file.

That command runs the user's own commands while faults are injected. A run is one execution of such a command, from its
start to its exit. The failed step is the command that made the test fail.

`ids_to_highlight` are the identifiers, such as `order-17`, that occur both in the failed step's output and in a request
or process that a fault hit. They are highlighted throughout the page, to lead from the failure to its cause.
"""

import signal
from collections import defaultdict
from collections.abc import Callable, Sequence, Set
from pathlib import Path
from typing import Literal

from tenfold.chaos.base.report.cluster_timeline import ClusterTimeline, leaders_section
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    badge,
    details,
    element,
    format_count,
    format_duration,
    format_time,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import (
    FIRST_TONE,
    Heading,
    Lane,
    LaneChart,
    LegendEntry,
    LineChart,
    Mark,
    Page,
    Span,
)
from tenfold.extensions.explorer.chaos_test.http_result import HttpResult
from tenfold.extensions.explorer.chaos_test.measurement import Measurement
from tenfold.extensions.explorer.chaos_test.page_data import UserTest
from tenfold.extensions.explorer.chaos_test.page_faults import faults_section, highlight, shared_identifiers
from tenfold.extensions.explorer.chaos_test.page_http import http_section
from tenfold.extensions.explorer.chaos_test.page_sequence import sequences_section
from tenfold.extensions.explorer.chaos_test.sample_series import traffic_series
from tenfold.extensions.explorer.runtime.process_run import ProcessRun

OUTPUT_CHARACTERS_MAX = 40_000
"""The limit for the output of one run."""
ALL_OUTPUT_CHARACTERS_MAX = 400_000
"""The limit for the output of all listed runs together, which is divided equally among them."""
OUTPUT_HEAD_DIVISOR = 4
"""One in this many characters of shortened output comes from its start, and the rest from its end."""
RUNS_MAX = 300
FAULT_SPANS_MAX = 1000
MARKS_MAX = 1000
"""The chart of the processes marks at most this many of the requests that faults hit."""
COMMAND_CHARACTERS_MAX = 2000

PRIMARIES_MAX = 4
VERDICTS: dict[str, tuple[str, Literal["good", "warning", "bad"]]] = {
    "passed": ("Passed", "good"),
    "failed": ("Failed", "bad"),
    "inconclusive": ("Inconclusive", "warning"),
}

FINISHED = LegendEntry("ran normally", FIRST_TONE)
KILLED = LegendEntry("killed by a fault", "muted", dashed=True)
FAILED = LegendEntry("failed", "bad", emphasis=True)
FAULT = LegendEntry("fault", "warning")


def write_user_test_report(path: Path, test: UserTest) -> None:
    """Write the report of a test to `path`."""
    timeline = ClusterTimeline(test.origin_s)
    for sample in test.samples:
        timeline.add(sample)
    bands = [
        Span(fault.start_s - test.origin_s, fault.end_s - test.origin_s, f"{fault.kind} {fault.target}")
        for fault in test.faults
    ]
    page = Page(test.ended_s - test.origin_s, bands, start_s=test.started_s - test.origin_s)
    failed_run = next((run for run in reversed(test.processes) if run.name == test.failed_step), None)
    ids_to_highlight = shared_identifiers(test, _shorten_output(failed_run.output) if failed_run else "")
    throughput, latency = traffic_series(test.samples, test.origin_s)
    sections = [
        _failure_section(failed_run, ids_to_highlight) if failed_run else None,
        http_section(page, test, test.http) if test.http and test.http.records else None,
        sequences_section(test, ids_to_highlight),
        faults_section(test, ids_to_highlight),
        _processes_section(page, test, ids_to_highlight),
        section(
            "Requests to the cluster" if test.http else "Throughput and latency",
            "As the nodes counted them, with the setup and the check. A shaded band is a fault. The latency "
            "includes the waits of long polls, and has a gap where nothing was answered. The nodes cannot count a "
            "request that never reached them or that its client gave up, so your program may have seen more errors.",
            element("h3", "Requests per second"),
            page.chart(LineChart("Requests per second", throughput)),
            element("h3", "Latency, 99th percentile"),
            page.chart(LineChart("Latency", latency, is_latency=True)),
        ),
        leaders_section(page, timeline),
        _repeat_section(test),
    ]
    page.write(path, _heading(test), sections)


def _heading(test: UserTest) -> Heading:
    """Return the top of the report: the verdict, its reason, and the counts of requests, faults and crashes."""
    subject = f"Chaos test of {test.name} · {format_duration(test.ended_s - test.started_s)} · seed {test.seed}"
    # The failed step is not counted as a crash, because the verdict already reports it.
    crashes = sum(_has_failed(run) and run.name != test.failed_step for run in test.processes)
    figures = [
        ("Faults", f"{len(test.faults):,}"),
        _requests_figure(test),
        ("Processes killed", f"{sum(run.ending == 'killed' for run in test.processes):,}"),
        ("Processes crashed", f"{crashes:,}"),
    ]
    outage_sentences = []
    if test.outage:
        figures.insert(1, ("Longest outage", format_duration(test.outage.duration_s)))
        outage_sentences.append(f"{test.outage.describe().capitalize()}.")
    notes = [*outage_sentences, *test.notes]
    verdict, tone = VERDICTS[test.verdict]
    if test.http is not None and test.headlines:
        summary = " ".join(test.headlines)
        if test.complaint:
            summary += f" The {test.failed_step} failed: {test.complaint}"
        # Figures of a run that has shown nothing must not come before the reason for that.
        first, second = (test.reason, summary) if test.verdict == "inconclusive" else (summary, test.reason)
        return Heading(subject, verdict, tone, first, [second, *notes], _http_figures(test, test.http))
    if test.verdict == "failed" and test.complaint:
        return Heading(subject, verdict, tone, test.complaint, [test.reason, *notes], figures)
    return Heading(subject, verdict, tone, " ".join([test.reason, *outage_sentences]), test.notes, figures)


def _requests_figure(test: UserTest) -> tuple[str, str]:
    """Count the requests. How many of them a fault of a node or a process has failed is unknown, and not zero."""
    hits = sum(fault.total_hits for fault in test.faults)
    if test.faults and not hits:
        return "Requests answered", f"{test.request_count:,}"
    return "Requests hit", f"{hits:,} of {test.request_count:,}"


def _http_figures(test: UserTest, http: HttpResult) -> list[tuple[str, str]]:
    """Return the main numbers. Each has a value for every server, in the order of the experiment."""
    columns: dict[str, Callable[[Measurement], str]] = {
        "Requests": lambda measured: f"{len(measured.records):,}",
        "Failed": lambda measured: f"{len(measured.errors):,}",
        "p99": lambda measured: format_duration(measured.latency_s(0.99)),
        "Recovery": lambda measured: (
            "not seen" if measured.recovery_s is None else format_duration(measured.recovery_s)
        ),
    }
    figures = [(label, " / ".join(map(value_of, http.measurements))) for label, value_of in columns.items()]
    if test.primaries:
        figures.append(("Postgres primary", " → ".join(term.node for term in test.primaries[-PRIMARIES_MAX:])))
    return figures


def _failure_section(run: ProcessRun, ids_to_highlight: Set[str]) -> Block:
    """Show the failed step's command and output, highlighting the ids that also occur in faulted requests."""
    introduction: Content = [
        element("code", shorten(run.command, COMMAND_CHARACTERS_MAX)),
        f" {_describe_ending(run)}.",
    ]
    return section(f"Output of {run.name}", introduction, _render_output(run, ids_to_highlight, OUTPUT_CHARACTERS_MAX))


def _processes_section(page: Page, test: UserTest, ids_to_highlight: Set[str]) -> Block:
    """Chart and list up to RUNS_MAX runs, preferring failed ones, with `ids_to_highlight` marked in their output."""
    runs = sorted(test.processes, key=lambda run: run.start_s)
    # If there are too many, those that failed and the latest ones matter most.
    shown_runs = sorted(runs, key=lambda run: (not _has_failed(run), -run.start_s))[:RUNS_MAX]
    shown_runs.sort(key=lambda run: run.start_s)
    characters_max = min(OUTPUT_CHARACTERS_MAX, ALL_OUTPUT_CHARACTERS_MAX // max(1, len(shown_runs)))
    rows: list[list[Content]] = []
    for run in shown_runs:
        command = element("p", element("code", "$ ", shorten(run.command, COMMAND_CHARACTERS_MAX)))
        summary = format_count(len(run.output.splitlines()), "line") if run.output else "no output"
        rows.append(
            [
                element("strong", run.name),
                element("span.time", format_time(run.start_s - test.origin_s)),
                element("span.time", format_duration(run.end_s - run.start_s)),
                badge(_describe_ending(run), "bad" if _has_failed(run) else "muted"),
                details(summary, command, _render_output(run, ids_to_highlight, characters_max)),
            ]
        )
    return section(
        "Processes",
        "When each of your commands ran, beside the faults.",
        page.chart(_processes_chart(test, shown_runs)),
        element("div.runs", table(["process", "started", "ran for", "ending", "command and output"], rows)),
        omission(len(shown_runs), len(runs), "runs"),
    )


def _processes_chart(test: UserTest, runs: Sequence[ProcessRun]) -> LaneChart:
    """Return a chart with a lane for each process and each fault, and a mark for each request that a fault hit."""
    origin_s = test.origin_s
    spans: defaultdict[str, list[Span]] = defaultdict(list)
    legend = {}
    for run in runs:
        style = _style(run)
        legend[style.label] = style
        ending = "killed" if run.ending == "killed" else _describe_ending(run)
        start_s, end_s = run.start_s - origin_s, run.end_s - origin_s
        spans[run.name].append(Span(start_s, end_s, ending, style.tone, dashed=style.dashed, emphasis=style.emphasis))
    marks = []
    for fault in test.faults[:FAULT_SPANS_MAX]:
        legend[FAULT.label] = FAULT
        span = Span(fault.start_s - origin_s, fault.end_s - origin_s, fault.options, FAULT.tone)
        spans[f"{fault.kind} {fault.target}"].append(span)
        marks += [Mark(hit.time_s - origin_s, f"{fault.kind}: {hit.operation}") for hit in fault.hits]
    lanes = [Lane(label, lane_spans) for label, lane_spans in spans.items()]
    return LaneChart(
        "The processes and the faults over time",
        lanes,
        list(legend.values()),
        bands=[],  # The faults have lanes of their own here.
        marks=marks[:MARKS_MAX],
        mark_legend="a fault hit a request",
    )


def _style(run: ProcessRun) -> LegendEntry:
    """Return the legend entry for the way in which a process ended."""
    if run.ending == "killed":
        return KILLED
    return FAILED if _has_failed(run) else FINISHED


def _has_failed(run: ProcessRun) -> bool:
    """Return whether a process exited with an error or timed out. Being killed by a fault is not a failure."""
    exited_with_error = run.ending == "exited" and bool(run.exit_code)
    return exited_with_error or run.ending == "timed out"


def _describe_ending(run: ProcessRun) -> str:
    """Return how a process ended, such as "exited with code 1" or "timed out"."""
    if run.ending != "exited":
        return {"killed": "killed by a fault", "stopped": "stopped at the end", "timed out": "timed out"}[run.ending]
    exit_code = run.exit_code or 0
    if exit_code < 0 and -exit_code in list(signal.Signals):
        return f"died of {signal.Signals(-exit_code).name}"
    return f"exited with code {exit_code}"


def _render_output(run: ProcessRun, ids_to_highlight: Set[str], characters_max: int) -> Content:
    """Return a process's output as HTML, with `ids_to_highlight` marked.

    Output beyond `characters_max` is left out, and a note then points to the log file, if there is one.
    """
    if not run.output.strip():
        return element("p.muted", "It printed nothing.")
    text = _shorten_output(run.output, characters_max)
    block = element("pre.failed" if _has_failed(run) else "pre", highlight(text, ids_to_highlight), tabindex="0")
    is_shortened = len(run.output) > characters_max
    return [block, element("p.muted", f"The whole output is in {run.log}.") if is_shortened and run.log else None]


def _shorten_output(output: str, characters_max: int = OUTPUT_CHARACTERS_MAX) -> str:
    """Keep the start of long output and, at greater length, its end, where errors usually are."""
    if len(output) <= characters_max:
        return output
    head = characters_max // OUTPUT_HEAD_DIVISOR
    tail = characters_max - head
    return f"{output[:head]}\n… {len(output) - characters_max:,} characters left out …\n{output[-tail:]}"


def _repeat_section(test: UserTest) -> Block:
    """Return the command that repeats the test, its settings, and its schedule as an experiment file."""
    return section(
        "Repeat this test",
        "The seed fixes the schedule of faults. How it interleaves with your program depends on the machine.",
        element("pre", test.repeat_command),
        details("Settings", table(["setting", "value"], test.settings)) if test.settings else None,
        details("The schedule as an experiment file", element("pre", test.experiment)) if test.experiment else None,
    )
