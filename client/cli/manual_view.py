"""Formats a page of the manual for a terminal."""

import os
import posixpath
import re
import shutil
from contextlib import nullcontext

from rich.console import Console, ConsoleOptions, RenderResult
from rich.markdown import Markdown, TableElement
from rich.table import Table

from tenfold.cluster.manual import CHANGELOG_PATH, Page, name_of_page

COLUMNS_MAX = 140
"""Longer lines are hard to read, and the manual's widest tables fit."""


class _FoldedTable(TableElement):
    """A table that wraps a word that is too long for its column. Rich would cut it off, which loses names."""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for part in super().__rich_console__(console, options):
            if isinstance(part, Table):
                for column in part.columns:
                    column.overflow = "fold"
            yield part


class _PageView(Markdown):
    elements = Markdown.elements | {"table_open": _FoldedTable}


def format_page(page: Page) -> Markdown:
    """Return the page for Rich to print. Each link is followed by the name that `tenfold docs` takes for its target."""
    view = _PageView(page.markdown, hyperlinks=False, code_theme="ansi_dark")
    for token in view.parsed:
        for child in token.children or ():
            if child.type == "link_open":
                child.attrs["href"] = _name_of_target(page, str(child.attrs["href"]))
    return view


def _name_of_target(page: Page, target: str) -> str:
    """Return a link's target as the name of a page, as a path in the repository, or unchanged if it is a URL."""
    if re.match(r"https?:", target):
        return target
    own_name = page.name.partition("#")[0]
    if target.startswith("#"):
        return own_name + target
    path = posixpath.normpath(posixpath.join(posixpath.dirname(page.path), target)).removeprefix("../docs/")
    file, separator, anchor = path.partition("#")
    if file.startswith("../") and file != f"{CHANGELOG_PATH}.md":
        return f"{path.removeprefix('../')} in the source"
    return name_of_page(file.removesuffix(".md")) + separator + anchor


def show_in_pager(page: Page) -> None:
    """Show the page in the pager that the environment names, or print it if that pager is not installed."""
    # As Git does: less passes colours on, ends at once if the page fits, and leaves it on the screen.
    os.environ.setdefault("LESS", "FRX")
    console = Console()
    with nullcontext() if _is_pager_missing() else console.pager(styles=True):
        console.print(format_page(page), width=min(console.width, COLUMNS_MAX))


def _is_pager_missing() -> bool:
    """Return whether the environment names a pager that does not exist. The shell would then drop the page."""
    words = (os.environ.get("MANPAGER") or os.environ.get("PAGER", "")).split()
    return bool(words) and shutil.which(words[0]) is None
