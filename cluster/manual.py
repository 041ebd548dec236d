"""Finds, reads and searches the manual, which is installed with the package.

A *page* is a Markdown file below `docs`. Its name is its path there without `.md`, such as `faults` or
`internals/raft`. A *section* is a heading with the text up to the next heading of the same or a higher level. It is
named by its page and the anchor that links use, such as `operations#standard-ports`.

A name that the user typed is only ever looked up in the list of pages, so it cannot open any other file.
"""

from __future__ import annotations

import posixpath
import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

DIRECTORY = Path(__file__).resolve().parents[1] / "docs"
"""In a checkout as in a wheel, `docs` is beside this package."""

FOLDER_ORDER = ("", "reference", "internals")
"""Pages for users come before pages about the code."""


class NotInManual(LookupError):
    """There is no such page or section. The message says what to try instead."""


class Heading(NamedTuple):
    line_index: int
    level: int
    title: str

    @property
    def anchor(self) -> str:
        """The name of the heading in a link, as GitHub derives it."""
        return re.sub(r"[^\w\- ]", "", self.title.lower()).replace(" ", "-")


class Page(NamedTuple):
    """A page, or one section of it."""

    name: str
    title: str
    markdown: str


class Hit(NamedTuple):
    """A page that contains a phrase, the section of it to read first, and how often the phrase occurs on the page."""

    page: str
    title: str
    section: str
    matches: int


def docs_command(page: str) -> str:
    """Return the command that shows `page`, for a message. A test checks that every page named in this way exists."""
    return f"tenfold docs {page}"


def page_names() -> list[str]:
    """Return the names of all pages, those for users first."""
    return [
        posixpath.join(folder, path.stem)
        for folder in FOLDER_ORDER
        for path in sorted((DIRECTORY / folder).glob("*.md"))
    ]


def all_pages() -> list[Page]:
    return [_read_page(name) for name in page_names()]


def find_page(reference: str) -> Page:
    """Return the page or section that `reference` names. Raises NotInManual.

    The forms of links work too: `docs/faults.md`, and `raft.md` for `internals/raft`.
    """
    path, _, anchor = reference.partition("#")
    page = _read_page(_resolve_name(path))
    return _cut_section(page, anchor) if anchor else page


def search(phrase: str) -> list[Hit]:
    """Return the pages that contain `phrase`, whatever its case and line breaks, the most relevant first.

    Within each folder, a page with the phrase in its title comes first, then one with it in another heading. The number
    of occurrences decides the rest.
    """
    ranked = []
    for page in all_pages():
        count = _count(phrase, page.markdown)
        if not count:
            continue
        heading = _best_heading(page, phrase)
        section = page.name if heading.level == 1 else f"{page.name}#{heading.anchor}"
        folder_rank = FOLDER_ORDER.index(posixpath.dirname(page.name))
        rank = (folder_rank, -bool(_count(phrase, page.title)), -bool(_count(phrase, heading.title)), -count)
        ranked.append((rank, Hit(page.name, page.title, section, count)))
    return [hit for _, hit in sorted(ranked)]


def _read_page(name: str) -> Page:
    markdown = (DIRECTORY / f"{name}.md").read_text(encoding="utf-8")
    return Page(name, _headings(markdown)[0].title, markdown)


def _resolve_name(path: str) -> str:
    """Return the name of the page that `path` means. Raises NotInManual."""
    from difflib import get_close_matches  # Imported late to keep start-up fast.

    names = page_names()
    wanted = posixpath.normpath(path).removeprefix("docs/").removesuffix(".md")
    if wanted in names:
        return wanted
    file_name = posixpath.basename(wanted)
    namesakes = [name for name in names if posixpath.basename(name) == file_name]
    if wanted == file_name and len(namesakes) == 1:
        return namesakes[0]
    if posixpath.isabs(wanted) or wanted.split("/")[0] == "..":
        raise NotInManual(f"{path!r} is outside the manual; `tenfold docs` lists the names of its pages")
    similar = namesakes or get_close_matches(wanted, names)
    advice = f"did you mean {' or '.join(similar)}? " if similar else ""
    raise NotInManual(
        f"the manual has no page {path!r}; {advice}`tenfold docs` lists the pages, and `--search WORD` finds one"
    )


def _headings(markdown: str) -> list[Heading]:
    """Return the headings of a page. A comment in a block of code looks like one, and is skipped."""
    headings = []
    is_in_code = False
    for index, line in enumerate(markdown.splitlines()):
        if line.startswith("```"):
            is_in_code = not is_in_code
        elif not is_in_code and (match := re.fullmatch(r"(#+) (.+)", line)):
            headings.append(Heading(index, len(match[1]), match[2]))
    return headings


def _cut_section(page: Page, anchor: str) -> Page:
    """Return the section of `page` that has `anchor`, with its subsections. Raises NotInManual."""
    headings = _headings(page.markdown)
    start = next((heading for heading in headings if heading.anchor == anchor), None)
    if start is None:
        anchors = ", ".join(heading.anchor for heading in headings if heading.level <= 2)
        raise NotInManual(f"the page {page.name} has no section {anchor!r}; its main sections are {anchors}")
    later = headings[headings.index(start) + 1 :]
    end = next((heading.line_index for heading in later if heading.level <= start.level), None)
    lines = page.markdown.splitlines()[start.line_index : end]
    return Page(f"{page.name}#{anchor}", start.title, "\n".join(lines).rstrip() + "\n")


def _best_heading(page: Page, phrase: str) -> Heading:
    """Return the first heading that contains `phrase`, or else the one whose own text has it most often."""
    headings = _headings(page.markdown)
    for heading in headings:
        if _count(phrase, heading.title):
            return heading
    lines = page.markdown.splitlines()
    boundaries = [*(heading.line_index for heading in headings), len(lines)]
    counts = [_count(phrase, "\n".join(lines[start:end])) for start, end in pairwise(boundaries)]
    return headings[counts.index(max(counts))]


def _count(phrase: str, markdown: str) -> int:
    """Return how often `phrase` occurs in what a reader sees of `markdown`, which excludes the targets of links."""
    visible = re.sub(r"\[([^\[\]]*)\]\([^)\s]*\)", r"\1", markdown)
    return _normalise(visible).count(_normalise(phrase))


def _normalise(text: str) -> str:
    return " ".join(text.split()).casefold()
