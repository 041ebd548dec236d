"""The verdict of a pytest session, in the terminal and in report.json."""

import json
from dataclasses import asdict

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import ONLY_FIXTURE_SENDS, CaseResult, CaseStatus
from tenfold.extensions.explorer.in_process.pytest_plugin.summary import Summary, Verdict
from tenfold.extensions.explorer.in_process.pytest_plugin.terminal import closing_line, section_lines


def summarize(directory, *, has_stopped_early=False, requires_complete=False, **fields):
    result = CaseResult("test_a.py::test_a", CaseStatus.EXPLORED, planned=745, tried=1, judged=1, **fields)
    return Summary(
        [json.dumps({"result": asdict(result)})],
        directory,
        has_failures=False,
        has_stopped_early=has_stopped_early,
        requires_complete=requires_complete,
    )


@pytest.mark.parametrize(
    "ending", [{"complete": False, "first_round_complete": False}, {"has_stopped_early": True}], ids=["budget", "-x"]
)
def test_an_unfinished_first_round_is_incomplete_in_the_terminal_and_unknown_in_json(tmp_path, ending):
    summary = summarize(tmp_path, **ending)
    assert closing_line(summary).startswith("incomplete: nothing was found in 1 of 745 plans")
    assert "ok" not in closing_line(summary)
    assert not any(line.startswith("verdict") for line in section_lines(summary))
    summary.write()
    document = json.loads(summary.path.read_text())
    assert (document["verdict"], document["complete"]) == ("unknown", False)


def test_a_finished_first_round_is_ok_and_says_what_the_budget_left(tmp_path):
    summary = summarize(tmp_path, complete=False, sites={"SET (redis) at app.py:1": True})
    assert closing_line(summary) is None
    assert section_lines(summary)[-3:-1] == [
        "coverage: 1 of 1 request site got a fault; the budget ended with 744 plans left",
        "verdict: ok: nothing was found in 1 of 745 plans; the budget ended first",
    ]


@pytest.mark.parametrize(("complete", "verdict"), [(True, Verdict.OK), (False, Verdict.UNKNOWN)])
def test_a_search_that_must_be_complete_is_unknown_if_any_plan_is_left(tmp_path, complete, verdict):
    assert summarize(tmp_path, requires_complete=True, complete=complete).verdict is verdict


def test_a_route_is_listed_as_not_judged_unless_another_test_has_judged_it(tmp_path):
    routes = dict.fromkeys(["POST /a", "POST /b"], False)
    results = [
        CaseResult("on_sqlite", CaseStatus.SPARED, routes=routes, unjudged_races=dict.fromkeys(routes, "SQLite")),
        CaseResult("on_postgres", CaseStatus.EXPLORED, planned=1, tried=1, judged=1, routes={"POST /a": True}),
    ]
    published = [json.dumps({"result": asdict(result)}) for result in results]
    summary = Summary(published, tmp_path, has_failures=False, has_stopped_early=False, requires_complete=False)
    assert section_lines(summary)[2:-1] == [
        "not judged: POST /b: SQLite",
        "races: judged in 1 of 2 routes with writes",
        "verdict: ok: nothing was found in 1 of 1 plan; the races of 1 route were not judged",
    ]


@pytest.mark.parametrize(
    ("name", "advice"),
    [("shop_test", "add --setup 'createdb shop_test'"), ("a'; b", "answers unlike your usual server")],
)
def test_tests_that_miss_their_database_are_told_to_create_it(tmp_path, name, advice):
    reason = f'OperationalError: FATAL:  database "{name}" does not exist'
    published = [json.dumps({"result": asdict(CaseResult("test_a", CaseStatus.NOT_PASSED, reason=reason))})]
    summary = Summary(published, tmp_path, has_failures=True, has_stopped_early=False, requires_complete=False)
    (note,) = [line for line in section_lines(summary) if line.startswith("note:")]
    assert advice in note


def summary_of(directory, *results):
    published = [json.dumps({"result": asdict(result)}) for result in results]
    return Summary(published, directory, has_failures=False, has_stopped_early=False, requires_complete=False)


def unraced(status, reason=None, **fields):
    reasons = {"POST /notes": reason} if reason else {}
    return CaseResult("test", status, routes={"POST /notes": False}, unjudged_races=reasons, **fields)


@pytest.mark.parametrize(
    ("others", "line"),
    [
        ([], f"not judged: POST /notes: {ONLY_FIXTURE_SENDS}"),
        ([unraced(CaseStatus.NO_TIME, complete=False)], "not raced for lack of time: POST /notes"),
        ([unraced(CaseStatus.NO_REQUESTS, "it uses SQLite")], "not judged: POST /notes: it uses SQLite"),
    ],
    ids=["alone", "no time", "SQLite"],
)
def test_a_fixture_is_the_reason_for_an_unraced_route_only_if_no_test_sends_it(tmp_path, others, line):
    summary = summary_of(tmp_path, *others, unraced(CaseStatus.NO_REQUESTS, ONLY_FIXTURE_SENDS))
    assert [shown for shown in section_lines(summary) if "POST /notes" in shown] == [line]
    assert ("SQLite" in summary.reason) == ("SQLite" in line)


def test_a_violation_is_the_only_verdict_of_an_unfinished_search(tmp_path):
    summary = summarize(tmp_path, complete=False, first_round_complete=False, failure="finding 1")
    assert closing_line(summary) is None
    assert section_lines(summary)[-2].startswith("verdict: violation")


def test_the_summary_of_a_large_suite_fits_one_screen_and_has_each_note_once(tmp_path):
    results = [
        CaseResult(f"test_{n}", CaseStatus.EXPLORED, notes=["common", f"own {n}"], sites={f"site {n}": False})
        for n in range(100)
    ]
    lines = section_lines(summary_of(tmp_path, *results))
    assert len(lines) <= 24 and [line for line in lines if "common" in line] == ["note: 100 tests: common"]
