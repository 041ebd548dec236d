"""The page of the replication benchmark in Chromium."""

import re

import pytest
from playwright.sync_api import expect

from tenfold.bench.studies.replication.cases import Case, Setup, Work
from tenfold.bench.studies.replication.page import build_document, build_sections
from tenfold.bench.studies.replication.plan import Plan
from tests.bench.studies.replication.model import model_results, with_latencies
from tests.browser import browser, page

__all__ = ["browser", "page"]

pytestmark = pytest.mark.long

PLAN = Plan(
    writes=(Work.PUT, Work.BLOB_COPIES, Work.BLOB_CODED),
    reads=(Work.GET_LEASE,),
    replicas=(1, 3),
    rtts_ms=(0, 40),
    fsyncs_ms=(0, 10),
    batches=(1, 100),
    value_sizes=(100, 1024),
    callers=(1, 64),
    rounds=1,
    seconds=1,
)


@pytest.mark.extended
def test_the_page_draws_every_chart_by_itself(page, tmp_path):
    results = model_results(PLAN, lambda case: 3 + case.setup.rtt_ms)
    sections = build_sections(results)
    path = tmp_path / "page.html"
    build_document(results, sections).write_page(path)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    page.goto(path.as_uri())
    expect(page.locator("header.verdict")).to_contain_text("a put takes 43.0 ms instead of 3.0 ms")
    expect(page.locator("header.verdict")).not_to_contain_text(re.compile("confidence|tolerance"))
    for section in sections:
        card = page.locator("section", has_text=section.question)
        expect(card.locator(".chart:visible, table:visible"), section.question).to_have_count(1)
    for summary in page.locator("section > details > summary").all():
        summary.click()
    expect(page.locator(".chart:has(.chart-dot)")).to_have_count(sum(map(len, PLAN.sweeps().values())))
    expect(page.locator("section", has_text="weaker modes")).to_contain_text("0 of 9 lost")
    chart = page.locator("section", has_text="What does a slow link cost?").locator(".chart").first
    chart.locator(".chart-plot").focus()
    expect(chart.locator(".chart-readout")).to_contain_text("40 msput43 ms")
    page.set_viewport_size({"width": 390, "height": 800})
    page.wait_for_function("() => document.documentElement.scrollWidth <= 390")
    assert requests == [path.as_uri()]


@pytest.mark.extended
@pytest.mark.parametrize(("three_ms", "faint_lines"), [([7.7, 12, 19.4], 1), ([21, 22, 48], 0)])
def test_a_chart_draws_the_ranges_and_fades_a_slope_between_overlapping_ones(page, tmp_path, three_ms, faint_lines):
    latencies_ms = {Case(Work.PUT, Setup(1)): [5.8, 9, 19.9], Case(Work.PUT, Setup(3)): three_ms}
    results = with_latencies(model_results(PLAN, lambda case: 3), latencies_ms)
    build_document(results, build_sections(results)).write_page(tmp_path / "page.html")
    page.goto((tmp_path / "page.html").as_uri())
    plot = page.locator(".chart-plot").first
    expect(plot.locator(".chart-range")).to_have_count(2)
    expect(plot.locator(".chart-overlap")).to_have_count(faint_lines)
    assert plot.locator(".chart-range").last.bounding_box()["y"] > plot.bounding_box()["y"], "the axis covers it"
    plot.focus()
    expect(page.locator(".chart-readout").first).to_contain_text(f"({three_ms[0]} ms to {three_ms[-1]} ms)")
