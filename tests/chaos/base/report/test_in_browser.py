"""The reports in Chromium: they draw every chart, run no text as code, and load nothing but themselves."""

from itertools import combinations

import pytest
from playwright.sync_api import expect

from tenfold.extensions.explorer.chaos_test.page_data import InjectedFault
from tests.browser import browser, page
from tests.chaos.base.report.reports import (
    HOSTILE,
    STALE_READ,
    START_S,
    register_history,
    write_experiment,
)
from tests.extensions.explorer.chaos_test.user_test_report import write_user_test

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


@pytest.mark.parametrize("write", [write_violation, write_user_test], ids=["run", "test"])
def test_a_report_fits_a_phone(page, tmp_path, write):
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(write(tmp_path).path.as_uri())
    page.locator("details").evaluate_all("all => all.forEach(details => details.open = true)")
    assert page.evaluate("document.documentElement.scrollWidth") <= 390
    assert page.locator(".table").evaluate_all("all => all.every(table => table.scrollWidth <= table.clientWidth)")


def test_faults_that_touch_or_start_together_stay_apart_and_keep_their_labels(page, tmp_path):
    faults = [
        InjectedFault("partition", "n1", START_S + 1, START_S + 1.8),
        InjectedFault("kill", "n2", START_S + 1.8, START_S + 4),
        InjectedFault("pause", "n3", START_S + 5, START_S + 7),
        InjectedFault("clock", "n1", START_S + 5, START_S + 7),
    ]
    page.goto(write_user_test(tmp_path, faults=faults).path.as_uri())
    leaders = page.locator("section", has=page.get_by_role("heading", name="Leaders")).locator(".chart-plot")
    expect(leaders.locator(".chart-band-label")).to_have_text(["partition n1", "kill n2", "pause n3", "clock n1"])
    first, second, *_ = (band.bounding_box() for band in leaders.locator(".chart-band").all())
    assert second["x"] - (first["x"] + first["width"]) >= 1


def test_crowded_faults_have_whole_labels_that_do_not_overlap(page, tmp_path):
    kills = [InjectedFault("kill", f"holder-{n}", START_S + n / 8, START_S + n / 8 + 0.01) for n in range(60)]
    faults = [*kills, InjectedFault("pause", "n3", START_S + 5, START_S + 7)]
    page.goto(write_user_test(tmp_path, faults=faults).path.as_uri())
    leaders = page.locator("section", has=page.get_by_role("heading", name="Leaders"))
    labels = leaders.locator(".chart-band-label")
    expect(labels).to_contain_text(["pause n3"])
    assert set(labels.all_text_contents()) < {"pause n3", *(f"kill holder-{n}" for n in range(60))}
    expect(leaders.locator(".chart-legend")).to_contain_text(f"({len(faults) - labels.count()} without space")
    boxes = labels.evaluate_all("all => all.map(label => label.getBoundingClientRect().toJSON())")
    for a, b in combinations(boxes, 2):
        assert a["right"] <= b["left"] or b["right"] <= a["left"] or a["bottom"] <= b["top"] or b["bottom"] <= a["top"]


def test_the_charts_count_from_the_start_of_a_timeline(page, tmp_path):
    page.goto(write_experiment(tmp_path, register_history(STALE_READ), zero_s=5.5).path.as_uri())  # the kill's time
    for heading in ("What the clients experienced", "Leaders"):
        chart = page.locator("section", has=page.get_by_role("heading", name=heading)).locator(".chart-plot").first
        zero = chart.get_by_text("0 s", exact=True).bounding_box()
        kill = chart.locator(".chart-band").bounding_box()
        assert kill["x"] == pytest.approx(zero["x"] + zero["width"] / 2, abs=2)
