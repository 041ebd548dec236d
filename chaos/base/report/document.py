"""A whole report, which is built once and then printed, or written as Markdown or as a page."""

from pathlib import Path

from tenfold.chaos.base.report.markdown import render_markdown
from tenfold.chaos.base.report.markup import Content, Detail, element
from tenfold.chaos.base.report.page import Heading, Page
from tenfold.chaos.base.report.terminal import render_heading, render_text


class Document:
    """A heading and sections, built with `markup.py`. `page` holds the charts that the sections contain, if any."""

    def __init__(self, heading: Heading, sections: Content, page: Page | None = None) -> None:
        self.heading = heading
        self.sections = element("", sections)
        self._page = page or Page()

    def with_warning(self, warning: str) -> Document:
        """Return the report with this warning at its top, unless the warning is empty or the report has one."""
        if not warning or self.heading.warning:
            return self
        return Document(self.heading._replace(tone="warning", warning=warning), self.sections, self._page)

    def to_text(self, detail: Detail = Detail.SCREEN) -> str:
        return "\n\n".join(filter(None, [render_heading(self.heading, detail), render_text(self.sections, detail)]))

    def write_markdown(self, path: Path) -> None:
        path.write_text(render_markdown(self.heading, self.sections), encoding="utf-8")

    def write_page(self, path: Path) -> None:
        """Write an HTML page that needs no other file and no network."""
        self._page.write(path, self.heading, [self.sections])
