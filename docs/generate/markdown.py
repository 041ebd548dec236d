"""Builds Markdown blocks."""

import re
from collections.abc import Iterable, Sequence
from textwrap import fill


def paragraph(text: str) -> str:
    return fill(" ".join(text.split()), 120, break_long_words=False, break_on_hyphens=False)


def table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or an empty string if there are no rows."""
    lines = [_row(row) for row in rows]
    return "\n".join([_row(columns), "|---" * len(columns) + "|", *lines]) if lines else ""


def _row(cells: Sequence[str]) -> str:
    return "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in cells) + " |"


def bullets(items: Iterable[str]) -> str:
    """Return a list, or an empty string if there are no items."""
    return "\n".join(f"* {' '.join(item.split())}" for item in items)


def code_list(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def replace_block(page: str, name: str, text: str) -> str:
    """Return a written `page` with `text` between its comments `<!-- name: ... -->` and `<!-- end -->`."""
    block = re.search(rf"<!-- {name}:[^\n]*-->\n(.*?)<!-- end -->", page, re.DOTALL)
    assert block, f"the page has no block {name!r}"
    return f"{page[: block.start(1)]}{text}\n{page[block.end(1) :]}"
