"""Finds, reads and searches the manual, which is installed with the package.

A *page* is a Markdown file below `docs`. Its *path* there is written without `.md`, such as `guides/faults`. Its *name*
is what users type. Tutorials, guides and services are named without their folder, such as `faults`, and other pages by
their path, such as `internals/raft`. The changelog is a page too, although its file is beside `docs`.

A *section* is a heading with the text up to the next heading of the same or a higher level. It is named by its page
and the anchor that links use, such as `operations#standard-ports`.

A name that the user typed is only ever looked up in the list of pages, so it cannot open any other file.
"""

import posixpath
import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tenfold.cluster.service_names import respell

DIRECTORY = Path(__file__).resolve().parents[1] / "docs"
"""In a checkout as in a wheel, `docs` is beside this package."""

CHANGELOG_PATH = "../CHANGELOG"
"""The path of the page `changelog`."""

FOLDER_ORDER = ("", "tutorials", "guides", "services", "reference", "internals")
"""Pages for users come before pages about the code."""

SHORT_NAME_FOLDERS = frozenset({"tutorials", "guides", "services"})
SHORT_NAME_PAGES = frozenset(
    f"reference/{name}"
    for name in ("benchmarks", "compatibility", "defects", "experiment-files", "glossary", "test-environment")
)
"""These pages of the reference were released under a name without a folder, and keep it."""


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
    path: str


class Hit(NamedTuple):
    """A page that contains a phrase, the section of it to read first, and how often the phrase occurs on the page."""

    page: str
    title: str
    section: str
    matches: int


def docs_command(page: str) -> str:
    """Return the command that shows `page`, for a message. A test checks that every page named in this way exists."""
    return f"tenfold docs {page}"


def name_of_page(path: str) -> str:
    """Return the name of the page at `path`, such as `faults` for `guides/faults`."""
    folder, file_name = posixpath.split(path)
    if file_name == posixpath.basename(CHANGELOG_PATH):
        return "changelog"
    has_short_name = folder in SHORT_NAME_FOLDERS or path in SHORT_NAME_PAGES
    return file_name if has_short_name else path


def page_names() -> list[str]:
    """Return the names of all pages, those for users first."""
    return [name_of_page(path) for path in _page_paths()]


def all_pages() -> list[Page]:
    return [_read_page(path) for path in _page_paths()]


def find_page(reference: str) -> Page:
    """Return the page or section that `reference` names. Raises NotInManual.

    The forms of links work too: `docs/guides/faults.md`, and `raft.md` for `internals/raft`.
    """
    path, _, anchor = reference.partition("#")
    page = _read_page(_resolve_path(path))
    return _cut_section(page, anchor) if anchor else page


def search(phrase: str) -> list[Hit]:
    """Return the pages that contain `phrase`, whatever its case and line breaks, the most relevant first.

    Pages with a short name come before the rest of the reference, the internals and the changelog. Within each group, a
    page with the phrase in its title comes first, then one with it in another heading. The number of occurrences
    decides the rest.
    """
    ranked = []
    for page in all_pages():
        count = _count(phrase, page.markdown)
        if not count:
            continue
        heading = _best_heading(page, phrase)
        section = page.name if heading.level == 1 else f"{page.name}#{heading.anchor}"
        group = (page.path == CHANGELOG_PATH, FOLDER_ORDER.index(posixpath.dirname(page.name)))
        rank = (group, -bool(_count(phrase, page.title)), -bool(_count(phrase, heading.title)), -count)
        ranked.append((rank, Hit(page.name, page.title, section, count)))
    return [hit for _, hit in sorted(ranked)]


def _page_paths() -> list[str]:
    in_docs = [
        posixpath.join(folder, file.stem)
        for folder in FOLDER_ORDER
        for file in sorted((DIRECTORY / folder).glob("*.md"))
    ]
    return [*in_docs, CHANGELOG_PATH]


def _read_page(path: str) -> Page:
    markdown = (DIRECTORY / f"{path}.md").read_text(encoding="utf-8")
    return Page(name_of_page(path), _headings(markdown)[0].title, markdown, path)


def _resolve_path(typed: str) -> str:
    """Return the path of the page that the user means by `typed`. Raises NotInManual."""
    from difflib import get_close_matches  # Imported late to keep start-up fast.

    path_by_name = {name_of_page(path): path for path in _page_paths()}
    wanted = name_of_page(posixpath.normpath(typed).removeprefix("docs/").removesuffix(".md"))
    if wanted in path_by_name:
        return path_by_name[wanted]
    file_name = posixpath.basename(wanted)
    namesakes = [name for name in path_by_name if posixpath.basename(name) == file_name]
    if wanted == file_name and len(namesakes) == 1:
        return path_by_name[namesakes[0]]
    if (service := respell(wanted, path_by_name)) in path_by_name:
        return path_by_name[service]
    if posixpath.isabs(wanted) or wanted.split("/")[0] == "..":
        raise NotInManual(f"{typed!r} is outside the manual; `tenfold docs` lists the names of its pages")
    similar = namesakes or get_close_matches(wanted, path_by_name)
    advice = f"did you mean {' or '.join(similar)}? " if similar else ""
    raise NotInManual(
        f"the manual has no page {typed!r}; {advice}`tenfold docs` lists the pages, and `--search WORD` finds one"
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
    return Page(f"{page.name}#{anchor}", start.title, "\n".join(lines).rstrip() + "\n", page.path)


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
