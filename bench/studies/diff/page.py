"""The comparison of two runs as a report."""

from collections import Counter
from collections.abc import Sequence

from tenfold.bench.harness.charts import SECONDS_PER_MS, trace_figures
from tenfold.bench.harness.cluster import VALUE_BYTES
from tenfold.bench.harness.folders import Run
from tenfold.bench.harness.points import Point
from tenfold.bench.harness.ratios import Figure
from tenfold.bench.studies.diff.differences import Diff, Difference, format_option
from tenfold.chaos.base.comparison import Change, Rating
from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import Block, details, off_screen, section, table
from tenfold.chaos.base.report.page import CurveChart, Heading, Page
from tenfold.cluster.formats.counts import format_count

COLUMNS = ("measurement", "metric", "A", "B", "B ÷ A", "B is")
NUMBER_COLUMNS = ("A", "B", "B ÷ A")
TERMINAL_ROWS_MAX = 20
METRICS = {
    "p50_ms": "median ms",
    "p99_ms": "p99 ms",
    "operations_per_s": "operations/s",
    "served_per_s": "served/s",
    "peak_per_s": "peak/s",
}
SETTINGS = {
    "factor": "replicas {}",
    "rate_per_s": "{} a second",
    "offered_per_s": "{} offered a second",
    "value_bytes": "{} bytes",
    "zipfian": "Zipfian keys",
    "rtt_ms": "round trip {} ms",
    "far_rtt_ms": "one follower {} ms away",
    "fsync_ms": "fsync {} ms slower",
    "data_mib": "{} MiB",
    "election_timeout_ms": "election timeout {} ms",
}
UNMENTIONED_SETTINGS = {"callers": 1, "value_bytes": VALUE_BYTES, "transport": "grpc", "followers": "healthy"}
METHOD = (
    "The lowest and the highest round are in parentheses, or the 95% confidence interval for the median of a larger "
    "sample. A difference exceeds the noise if the gap between the two ranges is wider than the typical range of that "
    "metric, and than 10%. A host that was busier throughout one run also causes such differences."
)


def describe_measurement(a: Point, b: Point) -> str:
    """Return a name such as "put, replicas 3, round trip 2 → 40 ms". Default settings are left out."""
    parts = [a.title] if a.name else []
    settings_a, settings_b = dict(a.settings), dict(b.settings)
    for name in settings_a | settings_b:
        value_a, value_b = settings_a.get(name, "default"), settings_b.get(name, "default")
        if (value_a or value_b) and {value_a, value_b} != {UNMENTIONED_SETTINGS.get(name)}:
            values = " → ".join(str(value).removesuffix(".0") for value in dict.fromkeys((value_a, value_b)))
            parts.append(SETTINGS.get(name, name + " {}").format(values))
    return ", ".join(parts)


def _round(value: float) -> float:
    return round(value) if abs(value) >= 100 else float(f"{value:.3g}")


def _format_point(point: Point) -> str:
    value, *spread = (f"{_round(number):,}".removesuffix(".0") for number in (point.value, *(point.spread or ())))
    return f"{value} ({' to '.join(spread)})" if spread else value


def _name_metric(point: Point) -> str:
    return METRICS.get(point.metric, point.metric.replace("_", " "))


def _format_row(difference: Difference) -> list[str]:
    a, b, comparison = difference
    ratio = f"{_round(b.value) / _round(a.value):.2f}" if a.value else "-"
    return [describe_measurement(a, b), _name_metric(a), _format_point(a), _format_point(b), ratio, comparison.text]


def _largest_first(differences: Sequence[Difference]) -> list[Difference]:
    return sorted(differences, key=lambda row: row.comparison.factor, reverse=True)


def _group(diff: Diff) -> tuple[list[Difference], list[Difference], list[Difference]]:
    """Return the differences that exceed the noise, those whose noise is unknown, and the others."""
    clear = [row for row in diff.differences if row.comparison.is_apart]
    unknown = [row for row in diff.differences if row.comparison.change is Change.NOISE_UNKNOWN]
    others = [row for row in diff.differences if row.comparison.change in (Change.EQUAL, Change.WITHIN_NOISE)]
    return _largest_first(clear), _largest_first(unknown), others


def _list_distorted(diff: Diff) -> list[Difference]:
    return _largest_first([row for row in diff.differences if row.comparison.change is Change.DISTORTED])


def summarize(diff: Diff) -> str:
    if not diff.differences:
        return "Nothing can be compared, because the runs have no measurement in common."
    if _list_distorted(diff):
        return "No difference is rated, because the host was busy."
    clear, unknown, _ = _group(diff)
    sentences = []
    if with_rounds := [row for row in diff.differences if row.a.spread and row.b.spread]:
        total = format_count(len(with_rounds), "figure")
        sentences.append(f"The difference exceeds the noise in {len(clear):,} of {total} with rounds.")
    else:
        sentences.append("No figure has several rounds in both runs, so a difference cannot be told from noise.")
    ratings = Counter(row.comparison.rating for row in clear)
    if counts := [f"{rating} in {ratings[rating]:,}" for rating in Rating if ratings[rating]]:
        sentences.append(f"B is {' and '.join(counts)}.")
    if unknown and with_rounds:
        sentences.append(f"The noise is unknown for {format_count(len(unknown), 'changed figure')} without rounds.")
    if unpaired := len(diff.only_a) + len(diff.only_b):
        sentences.append(f"Only one of the runs has {format_count(unpaired, 'further figure')}.")
    return " ".join(sentences)


def build_document(diff: Diff) -> Document:
    page = Page()
    clear, unknown, others = _group(diff)
    has_rounds = any(row.a.spread and row.b.spread for row in diff.differences)
    notable = [row for row in unknown if not has_rounds or row.comparison.is_notable]
    slight = [row for row in unknown if has_rounds and not row.comparison.is_notable]
    is_short = len(diff.differences) <= TERMINAL_ROWS_MAX
    heading = Heading(
        subject=f"A is {diff.a.path}, and B is {diff.b.path}.",
        verdict=f"Two runs of bench {diff.a.description.benchmark}",
        tone="warning" if diff.warnings or not diff.differences else "good",
        sentence=summarize(diff),
        notes=[f"Warning: {warning}" for warning in diff.warnings],
        figures=[],
    )
    figures = section(
        "Figures",
        METHOD,
        _render_differences("Beyond the noise", clear, is_open=True),
        _render_differences("Changed, on a busy host", _list_distorted(diff), is_open=True),
        _render_differences("Changed, with unknown noise", notable, is_open=True),
        _render_differences("Slightly changed, with unknown noise", slight, is_open=is_short),
        _render_differences("Equal, or within the noise", others, is_open=is_short),
        _render_unpaired("Only in A", diff.only_a),
        _render_unpaired("Only in B", diff.only_b),
    )
    return Document(heading, [_render_replicas(page, diff), figures, off_screen(_render_runs(diff))], page)


def _render_replicas(page: Page, diff: Diff) -> Block | None:
    """Return a chart of both runs' latencies by replication factor, without faults, if they have several."""
    lines: dict[str, dict[float, Difference]] = {}
    for row in diff.differences:
        settings = dict(row.a.settings)
        factor = settings.pop("factor", None)
        is_default = all(not value or value == UNMENTIONED_SETTINGS.get(name) for name, value in settings.items())
        if isinstance(factor, int) and is_default and row.a.metric == "p50_ms" and row.a.key == row.b.key:
            lines.setdefault(row.a.name, {})[factor] = row
    name = next((name for name, line in lines.items() if len(line) > 1), None)
    if name is None:
        return None
    rows = sorted(lines[name].items())
    series = [
        trace_figures("A", {factor: _to_figure(row.a) for factor, row in rows}, tone=0, scale=SECONDS_PER_MS),
        trace_figures("B", {factor: _to_figure(row.b) for factor, row in rows}, tone=1, scale=SECONDS_PER_MS),
    ]
    ticks = [(factor, format_count(int(factor), "replica")) for factor, _ in rows]
    title = f"Median latency of one caller: {name}"
    return section(title, None, page.chart(CurveChart(title, series, ticks, is_latency=True)))


def _to_figure(point: Point) -> Figure:
    low, high = point.spread or (point.value, point.value)
    return Figure(point.value, low, high)


def _render_differences(title: str, rows: Sequence[Difference], *, is_open: bool) -> Block | None:
    if not rows:
        return None
    figures = table(COLUMNS, map(_format_row, rows), NUMBER_COLUMNS, screen_rows=TERMINAL_ROWS_MAX)
    return details(f"{title} ({len(rows):,})", figures, is_open=is_open)


def _render_unpaired(title: str, points: Sequence[Point]) -> Block | None:
    if not points:
        return None
    rows = [[describe_measurement(point, point), _name_metric(point), _format_point(point)] for point in points]
    return details(f"{title} ({len(rows):,})", table(("measurement", "metric", "value"), rows, numbers=["value"]))


def _render_runs(diff: Diff) -> Block:
    a, b = _list_facts(diff.a), _list_facts(diff.b)
    rows = [[name, a.get(name, "not recorded"), b.get(name, "not recorded")] for name in a | b]
    return section("Versions, hosts and options", None, table(("", "A", "B"), rows))


def _list_facts(run: Run) -> dict[str, str]:
    about = run.description
    facts = {"version": about.version, "finished at": about.finished_at, "load average": about.load_average}
    recorded = {name: value for name, value in facts.items() if value is not None}
    return {
        name: format_option(value) for name, value in {**recorded, **about.machine, **(about.options or {})}.items()
    }
