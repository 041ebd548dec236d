"""The formats of a benchmark's figures, and tables of the rows of its JSON."""

from collections.abc import Sequence
from typing import NamedTuple

from tenfold.bench.harness.points import Document
from tenfold.bench.harness.ratios import Figure
from tenfold.client.cli.output import render_table
from tenfold.cluster.formats.counts import format_count


class Column(NamedTuple):
    """A table column: its heading, the field of a row that it shows, and how to format that."""

    heading: str
    field: str
    format_spec: str = ""
    """A specification for `format`. "d" rounds to an integer, and "" leaves the value as it is."""

    def format_cell(self, row: Document) -> object:
        """Return this column's value in `row`, formatted with `format_spec`. "d" rounds it to an integer."""
        value = row[self.field]
        if self.format_spec == "d":
            return round(value)
        return format(value, self.format_spec) if self.format_spec else value


def render_rows(columns: Sequence[Column], rows: Sequence[Document]) -> str:
    """Return a text table that shows `columns` of each row."""
    headings = tuple(column.heading for column in columns)
    return render_table(headings, [[column.format_cell(row) for column in columns] for row in rows])


def _decimals(milliseconds: float) -> int:
    if milliseconds < 1:
        return 2
    return 1 if milliseconds < 100 else 0


def format_ms(milliseconds: float) -> str:
    """Format a latency with its unit: two decimals below 1 ms, one below 100 ms, and none from there on."""
    return f"{milliseconds:,.{_decimals(milliseconds)}f} ms"


def format_range_ms(figure: Figure) -> str:
    """Format the lowest and the highest round of a latency, as in "1.9 to 2.6 ms"."""
    return f"{format_ms(figure.low).removesuffix(' ms')} to {format_ms(figure.high)}"


def divide_ms(milliseconds: float, baseline_ms: float) -> float:
    """Return the ratio of two times as `format_ms` prints them."""
    return round(milliseconds, _decimals(milliseconds)) / (round(baseline_ms, _decimals(baseline_ms)) or baseline_ms)


def format_replicas(replicas: int) -> str:
    return format_count(replicas, "replica")
