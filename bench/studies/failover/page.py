"""The report of the failover benchmark: a bar for each fault and system, and each fault's waits over time."""

from collections.abc import Sequence

from tenfold.bench.harness.charts import trace_figures
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.harness.report import describe_machine
from tenfold.bench.studies.failover.results import FaultResult, Results
from tenfold.bench.studies.failover.systems import ATTEMPT_TIMEOUT_S, ETCD, TENFOLD
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import Block, Content, element, format_duration, page_only, section, table
from tenfold.chaos.base.report.page import (
    DASHED,
    SOLID,
    CurveChart,
    Heading,
    Lane,
    LaneChart,
    LegendEntry,
    LineChart,
    Page,
    Series,
    Span,
)
from tenfold.chaos.base.statistics import quantiles

TONES = {TENFOLD: 0, ETCD: 1}
SYSTEM_NAMES = {TENFOLD: "Tenfold", ETCD: "etcd"}
LEGEND = (
    "A wait is the time that one put took, including the client's timeouts and retries. "
    "A gap is the time in which a shard acknowledged no put, and so compares the servers alone."
)
METHOD = (
    "Each node is a process on this host. Each writer starts 20 puts a second. Tenfold has one writer for each shard, "
    "and etcd as many. The fault hits the node that leads the most shards. A wait lasts from when a put was due until "
    "it was acknowledged, with all retries, and is also measured while the node returns. A gap is the longest time in "
    "which a shard acknowledged nothing. Both clients repeat a request that gets no answer for "
    f"{ATTEMPT_TIMEOUT_S:g} s. etcd's first attempts go to all nodes in turn, and its "
    "retries avoid the faulty node. A shard is at full speed while its median wait is as usual. "
    "Before stalled-disk, the clients are held back so that shards become idle, which does not count as a wait. "
    "Faults of disks and clocks cannot be injected into etcd."
)


def build_document(results: Results) -> Document:
    main_results = results.at(results.main_timeout_ms)
    times = [time for result in main_results for time, _ in result.worst.timeline]
    page = Page(duration_s=max(times), bands=(), start_s=min(times))
    cards = [
        _render_timeouts(page, results) if results.jitter else None,
        _render_waits(page, results),
        page_only(_render_timelines(page, main_results)),
        section("How this was measured", METHOD),
    ]
    return Document(_build_heading(results), cards, page)


def _build_heading(results: Results) -> Heading:
    own_results = [result for result in results.at(results.main_timeout_ms) if result.system == TENFOLD]
    worst = max(own_results, key=lambda result: result.worst.wait_s)
    return Heading(
        subject=f"Measured on this host, with real processes: {results.setup.describe()}.",
        verdict="Failover",
        tone="good",
        sentence=f"The longest wait of Tenfold's clients was {worst.wait_text}, under {worst.scenario.name}.",
        notes=[results.missing_etcd] if results.missing_etcd else [],
        figures=[
            ("election timeout", format_duration(results.main_timeout_ms / 1000)),
            ("rounds of each fault", str(results.rounds)),
            ("cores", str(describe_machine()["cpus"])),
        ],
    )


def _render_waits(page: Page, results: Results) -> Block:
    main_results = results.at(results.main_timeout_ms)
    lanes = []
    for result in main_results:
        name = SYSTEM_NAMES[result.system]
        bar = Span(0, result.worst.wait_s, result.wait_text, TONES[result.system], f"{name}: {result.wait_text}")
        lanes.append(Lane(result.scenario.name if result.system == TENFOLD else "in etcd", [bar]))
    systems = dict.fromkeys(result.system for result in main_results)
    legend = [LegendEntry(SYSTEM_NAMES[system], TONES[system]) for system in systems]
    end = 1.05 * max(result.worst.wait_s for result in main_results)
    chart = LaneChart("The longest wait of any client, by fault", lanes, legend, bands=[], start=0, end=end)
    gaps: list[list[Content]] = [
        [system, *map(round, quantiles(gaps_ms).values())] for system, gaps_ms in results.kill_gaps_ms().items()
    ]
    return section(
        "How long do clients wait?",
        page_only("Each bar is the longest wait of any put in any round."),
        page.chart(chart),
        results.fault_table(),
        element("p.muted", LEGEND),
        table(("gap after a kill", "p50 ms", "p99 ms", "max ms"), gaps) if gaps else None,
    )


def _render_timelines(page: Page, results: Sequence[FaultResult]) -> Block:
    """Return a chart for each fault, with the worst round of each system."""
    charts = []
    for name in dict.fromkeys(result.scenario.name for result in results):
        same_fault = [result for result in results if result.scenario.name == name]
        series = [
            Series(SYSTEM_NAMES[result.system], list(result.worst.timeline), TONES[result.system])
            for result in same_fault
        ]
        chart = page.chart(LineChart(f"Waits under {name}", series, is_latency=True))
        length = f" It began at 0 s, and lasted at least {same_fault[0].planned_length_s:g} s."
        meaning = element("p.muted", same_fault[0].worst.meaning, length)
        charts.append(element("article", element("h3", name), meaning, chart))
    introduction = "The longest wait of the puts that were due at each time, in the worst round."
    return section("What happens during each fault?", introduction, charts)


def _render_timeouts(page: Page, results: Results) -> Block:
    """Return the two sides of the trade-off: the time to fail over, and the elections that nothing called for."""
    timeouts_ms = results.election_timeouts_ms
    ticks = [(float(position), format_duration(ms / 1000)) for position, ms in enumerate(timeouts_ms)]
    faults = list(dict.fromkeys(result.scenario.name for result in results.faults))
    gaps_s: dict[tuple[str, str], dict[float, Figure]] = {}
    for result in results.faults:
        by_position = gaps_s.setdefault((result.scenario.name, result.system), {})
        gap_s = Figure.of([measured.gap_s for measured in result.rounds])
        by_position[timeouts_ms.index(result.election_timeout_ms)] = gap_s
    gaps = [
        trace_figures(
            f"{fault}, {SYSTEM_NAMES[system]}", figures, faults.index(fault), DASHED if system == ETCD else SOLID
        )
        for (fault, system), figures in gaps_s.items()
    ]
    elections: dict[str, Series] = {}
    for jitter in results.jitter:
        line = elections.setdefault(jitter.system, Series(SYSTEM_NAMES[jitter.system], [], TONES[jitter.system]))
        line.points.append((timeouts_ms.index(jitter.election_timeout_ms), jitter.elections_per_minute))
    charts = [
        CurveChart("Time to fail over (median gap), by election timeout", gaps, ticks, is_latency=True),
        CurveChart("Needless elections per shard and minute, by election timeout", [*elections.values()], ticks, False),
    ]
    introduction = (
        "A short election timeout replaces a hung leader sooner, but also a healthy one whose messages are late. For "
        f"the second chart no node failed, and every message between nodes took 0 to {results.jitter[0].jitter_ms:g} "
        "ms. It counts every new term, also one that returns a shard to its preferred leader."
    )
    articles = [element("article", element("h3", chart.label), page.chart(chart)) for chart in charts]
    return section(
        "Which election timeout?", introduction, articles if len(ticks) > 1 else None, results.jitter_table()
    )
