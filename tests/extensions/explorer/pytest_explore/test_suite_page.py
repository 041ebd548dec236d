"""The entries of all tests are one list, with the same numbers in pytest's failures and on the suite's page."""

import json
import re
import sys
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import CaseResult, CaseStatus, Launch
from tenfold.extensions.explorer.in_process.pytest_plugin.presentation import order_failures, write_page
from tenfold.extensions.explorer.in_process.pytest_plugin.summary import Summary
from tenfold.extensions.explorer.pytest_explore.suite_page import write_suite_page

HOSTILE = "<script>alert(1)</script>"


def entry(directory, defect, severity, **fields):
    (directory / f"{defect}.part").write_text(f"<p>the part of {defect}</p>")
    usual = {"ids": [defect], "routes": [], "also_in": [], "intermittent": False, "may_be_intended": False}
    replay = str(directory / f"{defect}.yaml")
    return {**usual, "defect": defect, "severity": severity, "headline": f"{defect}.", "replay": replay, **fields}


def summarize(directory, *results):
    published = [json.dumps({"result": asdict(result)}) for result in results]
    summary = Summary(published, directory, has_failures=False, has_stopped_early=False, requires_complete=False)
    summary.write()
    return summary


def page_of(summary):
    write_suite_page(summary.path)
    return summary.path.with_suffix(".html").read_text().partition("<body>")[2].partition("</main>")[0]


def words_of(markup):
    return " ".join(re.sub("<[^>]*>", " ", markup).split())


@pytest.fixture
def summary(tmp_path):
    """Two workers have each numbered their own findings, and both have found `lost`."""
    doubtful = entry(tmp_path, "doubtful", [1, 0], intermittent=True)
    lost, surplus = entry(tmp_path, "lost", [2, 1]), entry(tmp_path, "surplus", [2, 0], routes=["POST /pay"])
    explored = {"status": CaseStatus.EXPLORED, "planned": 2, "tried": 2, "judged": 2}
    return summarize(
        tmp_path,
        CaseResult("a", findings=[doubtful, lost], failure="finding 1: x\nfinding 2: y", **explored),
        CaseResult(
            "b",
            findings=[surplus, lost],
            warnings=[entry(tmp_path, "loser", [5, 1])],
            failure="finding 1: z\n  1. finding 2 is a step\nThe request of finding 2 was sent from:",
            routes={"POST /pay": True, "POST /late": False, f"PUT /{HOSTILE}": False},
            unjudged_races={f"PUT /{HOSTILE}": "the settings name SQLite"},
            sites={"INSERT (postgres) at a.py:1": True, "SET (redis) at b.py:2": False},
            report=str(tmp_path / "b #1" / "report.html"),
            **explored,
        ),
    )


def failed_report(test, text):
    failure = pytest.CallInfo.from_call(lambda: pytest.fail(text, pytrace=False), "call").excinfo
    return SimpleNamespace(nodeid=test, when="call", longrepr=failure.getrepr(style="value"))


def test_failures_are_sorted_and_numbered_once_for_all_tests(summary):
    reports = [failed_report(result.test, result.failure) for result in summary.results]
    reports.append(failed_report("broken", "finding 1: not ours"))
    order_failures(summary, reports)
    assert [(report.nodeid, str(report.longrepr)) for report in reports] == [
        ("broken", "finding 1: not ours"),
        ("b", "finding 1: z\n  1. finding 2 is a step\nThe request of finding 2 was sent from:"),
        ("a", "finding 3: x\nfinding 2: y"),
    ]
    assert reports[-1].longrepr.reprcrash.message.startswith("Failed: finding 3: x")


def test_the_page_has_each_cause_once_and_the_worst_first(summary):
    words = words_of(page_of(summary))
    assert words.startswith("✕ Violation. Surplus.")
    assert re.findall(r"(\w+ \d) In (\w) the part of (\w+)", words) == [
        ("Finding 1", "b", "surplus"),
        ("Finding 2", "a", "lost"),
        ("Finding 3", "a", "doubtful"),
        ("Warning 1", "b", "loser"),
    ]


def test_the_page_lists_first_what_was_not_covered_and_keeps_text_as_text(summary):
    page = page_of(summary)
    words = words_of(page)
    assert "POST /late not tried 1 PUT /&lt;script&gt;" in words
    assert "not judged The settings name SQLite. 1 POST /pay judged Finding 1 1" in words
    assert "SET (redis) at b.py:2 no 1 INSERT (postgres) at a.py:1 yes 1" in words
    assert HOSTILE not in page
    assert 'href="b%20%231/report.html"' in page


@pytest.mark.parametrize(("has_ended", "verdict"), [(True, "✓ Ok."), (False, "? Incomplete.")])
def test_the_page_says_ok_only_after_the_first_round(tmp_path, has_ended, verdict):
    result = CaseResult("a", CaseStatus.EXPLORED, planned=9, tried=1, judged=1, first_round_complete=has_ended)
    assert words_of(page_of(summarize(tmp_path, result))).startswith(verdict)


def test_a_page_that_cannot_be_written_names_the_error(summary, tmp_path):
    (tmp_path / "lost.part").unlink()
    assert write_page(summary, Launch(sys.executable, "", [])).startswith("not written: FileNotFoundError")
