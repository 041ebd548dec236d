"""Renders a report as HTML: one file that holds its styles, its script and the data of its charts.

Text and tables are plain HTML. The charts are embedded as JSON, in the form of the structs below, and the script draws
them with the dashboard's `charts.js`. Times in charts are seconds since the start of the run.

A lane is one row of a Gantt chart. A band is a shaded period behind a chart, which shows when a fault was active.
"""

import base64
import hashlib
import json
import re
from collections.abc import Iterable, Sequence
from html import escape
from importlib.resources import files
from pathlib import Path
from typing import Literal, NamedTuple

import msgspec

from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    Element,
    Html,
    Table,
    capitalize,
    element,
    flatten,
    page_only,
)

HTML_REPORT = "report.html"
BANDS_MAX = 3000
"""A page draws the bands of only this many faults."""
TERMINAL_CODES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
"""ANSI control sequences, such as those that set a colour."""
UNPRINTABLE = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f\ud800-\udfff]")
"""Control characters other than tab and line breaks, and surrogates, which cannot be encoded as UTF-8."""

Tone = int | Literal["good", "warning", "bad", "muted"]
"""A colour: a position in the theme's palette, or a colour with a meaning."""
FIRST_TONE = 0
THIRD_TONE = 2
SOLID, DASHED, DOTTED = range(3)
"""Line patterns, as indexes into `DASH_PATTERNS` of `charts.js`."""


class Span(msgspec.Struct, omit_defaults=True):
    """A bar in a lane, or a band behind a chart."""

    start: float
    end: float
    label: str
    tone: Tone | None = None
    detail: str | None = None
    """The text to show while the pointer is on the bar, if it differs from `label`."""
    dashed: bool = False
    emphasis: bool = False
    """Whether the bar gets a thicker outline."""

    def __post_init__(self) -> None:
        """Round the times to milliseconds, which keeps the embedded JSON small."""
        self.start = round(self.start, 3)
        self.end = round(self.end, 3)


class Lane(msgspec.Struct):
    """A row of bars in a `LaneChart`."""

    label: str
    spans: list[Span]


class LegendEntry(msgspec.Struct):
    """The meaning of one style of bar in a `LaneChart`. The fields of the style are those of `Span`."""

    label: str
    tone: Tone
    dashed: bool = False
    emphasis: bool = False


class Mark(msgspec.Struct):
    """A single moment that is marked on the time axis of a `LaneChart`."""

    time: float
    label: str


class Series(msgspec.Struct):
    """A line through `points`, each a position on the horizontal axis and a value. A value of None leaves a gap."""

    label: str
    points: list[tuple[float, float | None]]
    tone: Tone
    dash: int = SOLID
    """The line's pattern, such as `DASHED`."""
    ranges: list[tuple[float, float, float]] = []
    """The position, the lowest and the highest round of each point that has rounds. Only a `CurveChart` draws them."""


class LineChart(msgspec.Struct, tag="lines", rename="camel"):
    """Lines over the time of the run."""

    label: str
    series: list[Series]
    is_latency: bool = False
    """Whether the values are seconds, which get a logarithmic axis."""
    bands: list[Span] | None = None
    """Unless this is None, these bands are drawn instead of those of the run's faults."""
    extent: list[float] = []
    """Further values that the vertical axis must cover, so that several charts can have the same one."""
    height: int = 190


class CurveChart(msgspec.Struct, tag="curves", rename="camel"):
    """Lines over the values of a benchmark setting instead of over time.

    `ticks` has the position on the horizontal axis and the label of each value of the setting that was measured.
    """

    label: str
    series: list[Series]
    ticks: list[tuple[float, str]]
    is_latency: bool
    """Whether the values are seconds."""
    is_logarithmic: bool = False


class LaneChart(msgspec.Struct, tag="lanes", rename="camel", omit_defaults=True):
    """Rows of bars over the time of the run, as in a Gantt chart."""

    label: str
    lanes: list[Lane]
    legend: list[LegendEntry]
    bands: list[Span] | None = None
    """Unless this is None, these bands are drawn instead of those of the run's faults."""
    marks: list[Mark] = []
    mark_legend: str = ""
    """What the legend says about the marks."""
    step_times: list[float] = []
    """If set, the axis has evenly spaced steps instead of seconds, and this is the time of each step."""
    step_labels: list[str] = []
    """The same, with the text of each step."""
    unit: str = ""
    """If set, the axis counts these, such as lines, instead of seconds."""
    start: float | None = None
    end: float | None = None
    """If set, the axis covers only this part of the run."""


class Heading(NamedTuple):
    """The top of a report. `subject` says what ran, `verdict` is its title, and `sentence` explains that.

    A `sentence` without a full stop is a clause, which a terminal prints in parentheses.
    """

    subject: str
    verdict: str
    tone: Literal["good", "warning", "bad"]
    sentence: str
    notes: Sequence[Content]
    figures: Sequence[tuple[str, str]]
    """The main numbers of the run, each as a label and a formatted value. A terminal's summary omits them."""
    account: Sequence[tuple[str, Sequence[str]]] = ()
    """What happened, as labels with their lines."""
    warning: str = ""
    """What distorts the whole report, such as an overloaded host. It comes before everything else below the title."""

    @property
    def full_sentence(self) -> str:
        return self.sentence if self.sentence.endswith(".") else f"{capitalize(self.sentence)}."


class Page:
    """Collects the charts of a report and writes the file. All charts share one time axis and the faults' bands."""

    def __init__(self, duration_s: float = 0.0, bands: Sequence[Span] = (), *, start_s: float = 0.0) -> None:
        """The axis runs from `start_s` to `duration_s`, which count from the start of the run."""
        self._start_s = start_s
        self.duration_s = duration_s
        self._bands = bands[:BANDS_MAX]
        self._charts: list[LineChart | CurveChart | LaneChart] = []
        self._widgets: dict[str, object] = {}

    def chart(self, chart: LineChart | CurveChart | LaneChart) -> Block:
        """Add `chart` to the page's data, and return the element in which the script will draw it."""
        self._charts.append(chart)
        return page_only(element("div", data_chart=str(len(self._charts) - 1)))

    def widget(self, name: str, data: object) -> Block:
        """Add the script and the styles `static/<name>.js` and `.css` with their `data`, and return their element."""
        self._widgets[name] = data
        return page_only(element("div", data_widget=name))

    def write(self, path: Path, heading: Heading, sections: Iterable[Content]) -> None:
        """Write the whole page to `path`, with its styles, its script and the data of the charts in `sections`."""
        # `sections` may be lazy and call `chart` only now, so the body is rendered before the charts are read.
        body = render(element("main", _render_heading(heading), sections))
        data = {
            "shift": shown_s(0),
            "start": self._start_s,
            "duration": self.duration_s,
            "bands": self._bands,
            "charts": self._charts,
            "widgets": self._widgets,
        }
        # Without any `<`, the data can neither close its script element nor open a comment.
        data_text = json.dumps(msgspec.to_builtins(data), separators=(",", ":")).replace("<", "\\u003c")
        script = _read_asset("client", "ui/static/charts.js") + _read_asset("chaos.base", "report/static/report.js")
        style = _read_asset("client", "ui/static/theme.css") + _read_asset("chaos.base", "report/static/report.css")
        for name in self._widgets:
            script += _read_asset("chaos.base", f"report/static/{name}.js")
            style += _read_asset("chaos.base", f"report/static/{name}.css")
        script_hash = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
        # The page may run only this script and may load nothing, even if some text in it escaped its quoting.
        policy = f"default-src 'none'; style-src 'unsafe-inline'; img-src data:; script-src 'sha256-{script_hash}'"
        lines = [
            '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">',
            render(element("title", f"{capitalize(heading.verdict)}: {heading.subject}")),
            f'<meta http-equiv="Content-Security-Policy" content="{policy}">',
            '<meta name="viewport" content="width=device-width, initial-scale=1">',
            '<link rel="icon" href="data:,">',
            f"<style>{style}</style>\n</head>\n<body>",
            body,
            f'<script type="application/json" id="data">{data_text}</script>',
            f'<script type="module">{script}</script>\n</body>\n</html>\n',
        ]
        path.write_text("\n".join(lines), encoding="utf-8")


def render(content: Content) -> str:
    """Return the HTML of any content. Text loses its terminal colours, and its unprintable characters become U+FFFD."""
    return "".join(map(_render_part, flatten(content)))


def _render_part(part: Block | str) -> str:
    match part:
        case Html(source):
            return source
        case Element(is_on_page=False):
            return ""
        case Table():
            return render(_lay_out(part))
        case Element(tag, children, attributes):
            attribute_text = "".join(f' {name}="{render(value)}"' for name, value in attributes.items())
            return f"<{tag}{attribute_text}>{render(children)}</{tag}>" if tag else render(children)
        case _:
            return escape(UNPRINTABLE.sub("\ufffd", TERMINAL_CODES.sub("", part)))


def _lay_out(table: Table) -> Block:
    def row(tag: str, cells: Sequence[Content]) -> Block:
        # On a narrow screen, the style sheet shows each cell below its label instead of the row of headings.
        shown = (
            element(f"{tag}.number" if column in table.numbers else tag, cell, data_label=column)
            for column, cell in zip(table.columns, cells, strict=True)
        )
        return element("tr", shown)

    body = element("tbody", (row("td", cells) for cells in table.rows))
    return element("div.table", element("table", element("thead", row("th", table.columns)), body))


def _read_asset(package: str, path: str) -> str:
    """Return the text of the file at `path` in the package `tenfold.<package>`."""
    return files(f"tenfold.{package}").joinpath(path).read_text(encoding="utf-8")


def _render_heading(heading: Heading) -> Block:
    """Return the box at the top of the page, with the verdict, its notes and the figures."""
    symbol = {"good": "✓", "warning": "?", "bad": "✕"}[heading.tone]
    figures = (element("div", element("dt", label), element("dd", value)) for label, value in heading.figures)
    account = [
        (element("dt", capitalize(label)), element("dd", (element("p", line) for line in lines)))
        for label, lines in heading.account
    ]
    return element(
        f"header.card.verdict.tone-{heading.tone}",
        element("span.verdict-symbol", symbol, aria_hidden="true"),
        element(
            "div",
            element("h1", element("strong", f"{capitalize(heading.verdict)}."), " ", heading.full_sentence),
            element("p.muted", heading.subject),
            element("p.warning", heading.warning) if heading.warning else None,
            element("dl.account", account) if account else None,
            element("ul", (element("li", note) for note in heading.notes)) if heading.notes else None,
        ),
        element("dl.figures", figures),
    )
