"""The reports in Chromium: they draw every chart, run no text as code, and load nothing but themselves."""

import pytest
from playwright.sync_api import expect

from tests.browser import browser, page
from tests.chaos.report.reports import HOSTILE, STALE_READ, register_history, write_experiment, write_user_test

__all__ = ["browser", "page"]

pytestmark = pytest.mark.long


def write_violation(directory):
    return write_experiment(directory, register_history(STALE_READ.replace(" a ", f" {HOSTILE} "), key=HOSTILE))


@pytest.mark.parametrize("write", [write_violation, lambda path: write_user_test(path, HOSTILE)], ids=["run", "test"])
def test_a_report_renders_by_itself(page, tmp_path, write):
    report = write(tmp_path)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    page.goto(report.path.as_uri())
    expect(page.locator("h1")).to_contain_text(HOSTILE)
    expect(page.locator(".chart:has(.chart-line, .chart-bar)")).to_have_count(len(report.data["charts"]))
    expect(page.locator("img")).to_have_count(0)
    leaders = page.locator("section", has=page.get_by_role("heading", name="Leaders"))
    leaders.locator(".chart-plot").focus()
    page.keyboard.press("Home")
    expect(leaders.locator(".chart-readout")).to_contain_text("n1, term 1")
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    assert requests == [report.path.as_uri()]
