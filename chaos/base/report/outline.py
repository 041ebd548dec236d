"""Reduces a report's content to what text can show: a flat series of titles, paragraphs, listings and tables."""

from collections.abc import Iterator
from itertools import groupby
from typing import Literal, NamedTuple

from tenfold.chaos.base.report.markup import Block, Content, Detail, Element, Html, Table, flatten

INLINE_TAGS = frozenset({"a", "b", "code", "i", "mark", "small", "span", "strong"})
TITLED_TAGS = frozenset({"section", "article", "details"})


class Text(NamedTuple):
    kind: Literal["title", "subtitle", "paragraph", "item", "listing"]
    text: str


def outline(content: Content, detail: Detail) -> Iterator[Text | Table]:
    """Yield the parts that are shown at this level of detail. A title with nothing below it is left out."""
    for is_inline, parts in groupby(_visible(content, detail), _is_inline):
        if not is_inline:
            for part in parts:
                yield from _outline_block(part, detail)
        elif text := plain_text(parts, detail).strip():
            yield Text("paragraph", text)


def plain_text(content: Content, detail: Detail) -> str:
    """Return the characters of inline content, such as a table's cell."""
    texts = (
        plain_text(part.children, detail) if isinstance(part, Element) else part for part in _visible(content, detail)
    )
    return "".join(text for text in texts if isinstance(text, str))


def _outline_block(block: Block | str, detail: Detail) -> list[Text | Table]:
    match block:
        case Table(rows=[_, *_]):
            return [block]
        case Element("h2", children):
            return [Text("title", plain_text(children, detail))]
        case Element("h3" | "summary", children):
            return [Text("subtitle", plain_text(children, detail))]
        case Element("pre", children):
            return [Text("listing", plain_text(children, detail))]
        case Element("li", children):
            parts = list(outline(children, detail))
            return [Text("item", parts[0].text), *parts[1:]] if parts and isinstance(parts[0], Text) else parts
        case Element(tag, children):
            parts = list(outline(children, detail))
            has_body = any(isinstance(part, Table) or part.kind not in ("title", "subtitle") for part in parts)
            return parts if has_body or tag not in TITLED_TAGS else []
        case _:
            return []


def _visible(content: Content, detail: Detail) -> Iterator[Block | str]:
    for part in flatten(content):
        if isinstance(part, Html) or (isinstance(part, Element) and part.detail > detail):
            continue
        yield from _visible(part.children, detail) if isinstance(part, Element) and not part.tag else [part]


def _is_inline(part: Block | str) -> bool:
    return isinstance(part, str) or (isinstance(part, Element) and part.tag in INLINE_TAGS)
