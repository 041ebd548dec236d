"""One document is rendered for a terminal, as Markdown and as a page."""

from tenfold.chaos.base.report.document import Document
from tenfold.chaos.base.report.markup import Detail, badge, bullets, details, element, page_only, section, table
from tenfold.chaos.base.report.page import Heading, LineChart, Page
from tests.chaos.base.report.reports import HOSTILE, ReportReader


def render_all(document, directory):
    document.write_markdown(directory / "report.md")
    document.write_page(directory / "report.html")
    markdown = (directory / "report.md").read_text()
    return document.to_text(), document.to_text(Detail.TEXT), markdown, ReportReader(directory / "report.html").text


def test_each_renderer_shows_its_level_of_detail(tmp_path):
    page = Page(1.0)
    rows = ([badge(f"row{number}", "good"), ""] for number in range(3))
    sections = [
        section("Figures", "lead", table(["name", "unused"], rows, screen_rows=2), details("more", "folded")),
        section("Chart", "", page.chart(LineChart("rate", [])), page_only(element("p", "caption"))),
    ]
    heading = Heading("subject", "verdict: ok", "good", "all held", ["note"], [("n", "17")], [("lost", ["0"])], "busy")
    outputs = render_all(Document(heading, iter(sections), page), tmp_path)
    shown_from = {0: "subject busy note Figures row1", 1: "17 lead row2 folded", 3: "Chart caption", 4: "unused"}
    for first, words in shown_from.items():
        for word in words.split():
            assert [word in output for output in outputs] == [position >= first for position in range(4)], word
    assert outputs[0].startswith("verdict: ok (all held)\n") and outputs[0].endswith("and 1 more")
    assert outputs[2].startswith("# Verdict: ok\n\nAll held.\n") and "\n\n* Lost: 0\n* N: 17\n* note\n\n" in outputs[2]


def test_a_users_text_stays_text_everywhere(tmp_path):
    text = f"{HOSTILE}\x1b[2J\n# [x](y) | `z`"
    blocks = [table([text], [[text]]), bullets([text]), element("p", text), element("pre", "```\n# y\x1b[2J")]
    heading = Heading(text, text, "bad", text, [text], [(text, text)], [(text, [text])], text)
    screen, verbose, markdown, page = render_all(Document(heading, section(text, text, blocks)), tmp_path)
    assert "\x1b" not in screen + verbose + markdown + page and "\n# [x]" not in screen + verbose + markdown
    assert "<" not in markdown and "](" not in markdown and "\n````text\n```\n# y" in markdown
    assert page.count(HOSTILE) == 15
