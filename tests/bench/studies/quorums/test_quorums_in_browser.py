"""The page of the quorum laboratory in Chromium."""

import pytest
from playwright.sync_api import expect

from tenfold.bench.cli import app
from tenfold.client.cli.output import run_app
from tests.browser import browser, page

__all__ = ["browser", "page"]

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def report(tmp_path_factory):
    """Written before the browser starts, because Playwright's event loop would keep the simulator's from running."""
    folder = tmp_path_factory.mktemp("report")
    assert run_app(app, ["quorums", "--quick", "--out", str(folder)], name="tenfold bench") == 0
    return folder / "quorums.html"


def test_the_page_draws_the_witness_and_fits_a_phone(report, page):
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(report.as_uri())
    expect(page.locator("header.verdict")).to_contain_text("Simulated")
    healthy = page.locator("section:has(table)").first.locator("tbody tr", has_text="Raft")
    expect(healthy.locator(".badge.tone-muted")).to_have_text("no anomaly in this run")
    witness = page.locator("section", has_text="R + W > N alone is not linearizable")
    expect(witness.locator(".chart-plot .chart-bar.emphasis")).to_have_count(1)
    assert page.evaluate("document.documentElement.scrollWidth") <= 390
