"""Renders a report as plain text. `Output.report` wraps its paragraphs."""

from collections.abc import Iterator

from tenfold.chaos.base.report.markup import Content, Detail, Table, bullets, one_line
from tenfold.chaos.base.report.outline import Text, outline, plain_text
from tenfold.chaos.base.report.page import Heading
from tenfold.client.cli.layout import LISTING_INDENT, lay_out_table, terminal_width, wrap_after

INDENT = "  "
LABEL_WIDTH = 23


def render_heading(heading: Heading, detail: Detail) -> str:
    is_clause = not heading.sentence.endswith(".")
    title = f"{heading.verdict} ({heading.sentence})" if is_clause else f"{heading.verdict}. {heading.sentence}"
    facts = [*heading.account, *((label, [value]) for label, value in heading.figures if detail > Detail.SCREEN)]
    width = max([LABEL_WIDTH, *(len(label) for label, _ in facts)])
    account = (
        wrap_after(f"{INDENT}{'' if position else one_line(label):<{width}} ", one_line(line), terminal_width())
        for label, lines in facts
        for position, line in enumerate(lines)
    )
    top = (one_line(text) for text in (title, heading.subject, heading.warning) if text)
    notes = render_text(bullets(heading.notes), detail, INDENT)
    return "\n\n".join(filter(None, ["\n".join(top), "\n".join(account), notes]))


def render_text(content: Content, detail: Detail = Detail.SCREEN, indent: str = "") -> str:
    """Return the content, with the body of each section indented below its title."""
    lines: list[str] = []
    previous = "title"
    for part in outline(content, detail):
        kind = "table" if isinstance(part, Table) else part.kind
        follows_title = previous in ("title", "subtitle") and kind != "title"
        is_continuation = kind == "listing" or (kind == "item" and previous in ("item", "listing"))
        if lines and not follows_title and not is_continuation:
            lines.append("")
        if kind == "title":
            indent = INDENT
        lines += _render_part(part, detail, indent)
        previous = kind
    return "\n".join(lines)


def _render_part(part: Text | Table, detail: Detail, indent: str) -> Iterator[str]:
    if isinstance(part, Table):
        rows = part.rows[: part.screen_rows] if detail is Detail.SCREEN else part.rows
        cells = [
            [cell if isinstance(cell, int) else one_line(plain_text(cell, detail)) for cell in row] for row in rows
        ]
        width = terminal_width()
        text = lay_out_table(list(map(one_line, part.columns)), cells, width and width - len(indent))
        yield from ((indent + line).rstrip() for line in text.split("\n"))
        if len(rows) < len(part.rows):
            yield f"{indent}and {len(part.rows) - len(rows):,} more"
    elif part.kind == "listing":
        yield from (LISTING_INDENT + one_line(line) for line in part.text.split("\n"))
    else:
        yield ("" if part.kind == "title" else indent) + one_line(part.text)
