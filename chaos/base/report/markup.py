"""The model of a report's content, and the formats of the numbers in it.

A report is built once, from the blocks below. `page.py` renders them as HTML, `markdown.py` as Markdown, and
`terminal.py` as plain text. Reports contain untrusted text, such as the output of the user's programs, so a string is
always text: each renderer escapes it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum

from tenfold.chaos.base.report.clock import format_instant
from tenfold.cluster.faults.durations import format_duration as format_duration
from tenfold.cluster.formats.counts import format_count as format_count  # Reports import all their formats from here.


class Detail(IntEnum):
    """How much of a report is shown. Each level includes the earlier ones."""

    SCREEN = 0
    """The summary in a terminal."""
    TEXT = 1
    """Markdown, text files and `--verbose`."""
    PAGE = 2


@dataclass(frozen=True, slots=True)
class Element:
    """A part of a report, named like the HTML element with the same meaning. An empty `tag` only groups children."""

    tag: str
    children: Sequence[Block | str]
    attributes: Mapping[str, str] = field(default_factory=dict)
    detail: Detail = Detail.SCREEN
    is_on_page: bool = True


@dataclass(frozen=True, slots=True)
class Table:
    """Use `table` to create one."""

    columns: Sequence[str]
    rows: Sequence[Sequence[Content]]
    numbers: Collection[str]
    screen_rows: int | None


@dataclass(frozen=True, slots=True)
class Html:
    """Markup that an earlier process has rendered. Only a page shows it."""

    source: str


type Block = Element | Table | Html
type Content = Block | str | int | Iterable[Content] | None


def flatten(content: Content) -> Iterator[Block | str]:
    """Yield the blocks and texts of any content. None is left out."""
    if isinstance(content, Element | Table | Html):
        yield content
    elif isinstance(content, str | int):
        yield str(content)
    elif content is not None:
        for part in content:
            yield from flatten(part)


def element(name: str, *children: Content, **attributes: str) -> Element:
    """Return an element with these children and attributes.

    `name` is the tag, optionally followed by CSS classes, as in `p.muted`. An `_` in an attribute's name becomes `-`.
    """
    tag, *classes = name.split(".")
    if classes:
        attributes["class"] = " ".join(classes)
    return Element(tag, tuple(flatten(children)), {key.replace("_", "-"): value for key, value in attributes.items()})


def off_screen(*children: Content) -> Block:
    """Return content that the summary in a terminal leaves out."""
    return replace(element("", children), detail=Detail.TEXT)


def page_only(*children: Content) -> Block:
    """Return content that makes no sense without charts."""
    return replace(element("", children), detail=Detail.PAGE)


def text_only(*children: Content) -> Block:
    """Return content that a page leaves out, because it has a picture of the same."""
    return replace(element("", children), is_on_page=False)


def section(title: str, introduction: Content, *children: Content) -> Block:
    """Return a section. A terminal's summary omits its `introduction`, and all of it if nothing else is left."""
    lead = off_screen(element("p.muted", introduction)) if introduction else None
    return element("section.card", element("header", element("h2", title), lead), children)


def table(
    columns: Sequence[str],
    rows: Iterable[Sequence[Content]],
    numbers: Collection[str] = (),
    *,
    screen_rows: int | None = None,
) -> Table:
    """Return a table without the columns whose cells are all the empty string.

    A page aligns the columns named in `numbers` to the right. A terminal's summary shows only the first `screen_rows`.
    """
    rows = list(rows)
    shown = [position for position in range(len(columns)) if any(cells[position] != "" for cells in rows)]
    cells = [[_keep(cells[position]) for position in shown] for cells in rows]
    return Table([columns[position] for position in shown], cells, numbers, screen_rows)


def _keep(cell: Content) -> Content:
    """A generator could be rendered only once."""
    return cell if isinstance(cell, str | int) else element("", cell)


def bullets(items: Iterable[Content]) -> Block | None:
    """Return a list, or None if there are no items."""
    entries = [element("li", item) for item in items]
    return element("ul", entries) if entries else None


def details(summary: Content, *children: Content, is_open: bool = False) -> Block:
    """Return content that a page collapses and a terminal's summary leaves out, unless `is_open` is set."""
    attributes = {"open": ""} if is_open else {}
    block = element("details", element("summary", summary), children, **attributes)
    return block if is_open else off_screen(block)


def badge(text: str, tone: str) -> Block:
    """Return a short coloured label. `tone` names a colour of the style sheet, such as `bad` or `muted`."""
    return element(f"span.badge.tone-{tone}", text)


def omission(shown: int, total: int, noun: str) -> Block | None:
    """Return a note that only `shown` of `total` entries are listed, or None if all are. `noun` is a plural."""
    return element("p.muted", f"{shown:,} of {total:,} {noun} are shown.") if shown < total else None


def one_line(text: str) -> str:
    """Return `text` with its line breaks and other unprintable characters written as Python escapes."""
    # The slice removes the quotes that `repr` adds.
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)


def capitalize(text: str) -> str:
    """Unlike `str.capitalize`, this leaves the case of the other letters as it is."""
    return text[:1].upper() + text[1:]


def shorten(text: str, characters_max: int) -> str:
    """Return at most `characters_max` characters of `text`, of which the last is an ellipsis if it was cut."""
    return text if len(text) <= characters_max else text[: characters_max - 1] + "…"


def format_time(seconds: float) -> str:
    """Format seconds since the start of a run, on the clock of its report."""
    return format_instant(seconds * 1e9, 2)
