"""Renders a report as Markdown."""

import re
from collections.abc import Iterable

from tenfold.chaos.base.report.markup import Content, Detail, Table, bullets, capitalize, element, one_line
from tenfold.chaos.base.report.outline import Text, outline, plain_text
from tenfold.chaos.base.report.page import Heading

SYNTAX = re.compile(r"[\\`*~|]|(?<=\])[(\[:]|(?<!\w)_|^[#>+-]")
"""The characters that start Markdown markup.

The alternatives are: a character that is special anywhere; the start of a link's target after `]` (brackets alone are
harmless); an underscore at the start of a word; and the mark of a heading, quote or list at the start of the text.
"""
PREFIXES = {"title": "## ", "subtitle": "### ", "paragraph": "", "item": "* "}


def render_markdown(heading: Heading, sections: Content) -> str:
    facts = [(label, line) for label, lines in heading.account for line in lines] + list(heading.figures)
    top = [
        [element("p", text) for text in (heading.full_sentence, heading.subject, heading.warning)],
        bullets([*(f"{capitalize(label)}: {value}" for label, value in facts), *heading.notes]),
    ]
    chunks = [f"# {_escape(capitalize(heading.verdict))}"]
    for part in outline([top, sections], Detail.TEXT):
        text = _render_part(part)
        continues_list = text.startswith("* ") and chunks[-1].startswith("\n* ")
        chunks += [f"\n{text}"] if continues_list else ["\n", f"\n{text}"]
    return "".join(chunks) + "\n"


def _render_part(part: Text | Table) -> str:
    if isinstance(part, Table):
        return "\n".join([_render_row(part.columns), "|" + "---|" * len(part.columns), *map(_render_row, part.rows)])
    if part.kind == "listing":  # No line of it can close a fence that is longer than its own backticks.
        fence = "`" * max([3, *(len(run) + 1 for run in re.findall("`+", part.text))])
        return "\n".join([f"{fence}text", *map(one_line, part.text.split("\n")), fence])
    return PREFIXES[part.kind] + _escape(part.text)


def _render_row(cells: Iterable[Content]) -> str:
    return f"| {' | '.join(_escape(plain_text(cell, Detail.TEXT)) for cell in cells)} |"


def _escape(text: str) -> str:
    """Return Markdown that shows `text` as it is, on one line: never as HTML, a link, code or a new table cell."""
    return SYNTAX.sub(r"\\\g<0>", one_line(text).strip()).replace("&", "&amp;").replace("<", "&lt;")
