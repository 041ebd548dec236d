"""A failure that the application has reported is no finding, however the test learns of it."""

from unittest.mock import MagicMock, Mock

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Origin, Return, Value
from tenfold.extensions.explorer.pytest_explore.disturbance import Disturbance
from tests.extensions.explorer.pytest_explore.suite_world import (
    Suite,
    expect,
    http,
    in_worker,
    no_worker_has_failed,
    together,
)


async def vote(db):
    await db.incr("votes")


def test_a_request_that_answers_500_is_honest_whatever_the_test_does_next(tmp_path):
    post = http("POST /vote", vote, status=None)
    suite = Suite({"a": [together(post, post), expect("votes", 2)]}).explore(tmp_path, "error")
    assert (suite.findings, suite.warnings, suite.rules) == ([], [], {"error-response"})


def test_a_request_that_answers_200_after_an_error_is_a_finding(tmp_path):
    async def vote_quietly(db):
        try:
            await vote(db)
        except ConnectionError:
            return 200

    post = http("POST /vote", vote_quietly, status=None)
    (finding,) = Suite({"a": [together(post, post), expect("votes", 2)]}).explore(tmp_path, "error").findings
    assert finding["routes"] == ["POST /vote"]


def test_a_500_for_a_retry_that_the_store_has_answered_is_a_finding(tmp_path):
    async def claim(db):
        return 200 if await db.set("name", "ada", nx=True) else 500

    (finding,) = Suite({"a": [http("POST /claim", claim)]}, attempts=2).explore(tmp_path, "lose-reply").findings
    assert finding["cause"] == "retry-refused"


def test_a_500_does_not_excuse_a_write_that_was_applied_twice(tmp_path):
    async def vote_again(db):
        try:
            await vote(db)
        except ConnectionError:
            await db.incr("votes", 1)
            return 503

    (finding,) = Suite({"a": [http("POST /vote", vote_again)]}).explore(tmp_path, "lose-reply").findings
    assert finding["cause"] == "non-idempotent-retry"


def explore_worker(tmp_path, *, is_caught_by_test):
    steps = [in_worker(vote, is_caught_by_test=is_caught_by_test), lambda db: db.get("votes"), no_worker_has_failed]
    return Suite({"a": steps}).explore(tmp_path, "lose-reply")


def test_an_error_that_a_thread_of_the_test_collects_is_honest(tmp_path):
    suite = explore_worker(tmp_path, is_caught_by_test=True)
    assert (suite.findings, suite.rules) == ([], {"caught-by-test"})


def test_an_error_that_a_thread_of_the_application_swallows_is_a_finding(tmp_path):
    assert explore_worker(tmp_path, is_caught_by_test=False).findings


def explore_form(tmp_path, status_after_error):
    async def submit(db):
        try:
            await vote(db)
        except ConnectionError:
            return status_after_error
        return 302

    return Suite({"a": [http("POST /vote", submit, status=302), expect("votes", 1)]}).explore(tmp_path, "error")


def test_a_post_that_shows_its_form_again_instead_of_redirecting_is_honest(tmp_path):
    suite = explore_form(tmp_path, 200)
    assert (suite.findings, suite.rules) == ([], {"error-response"})


def test_a_post_that_redirects_as_usual_after_an_error_is_a_finding(tmp_path):
    assert explore_form(tmp_path, 302).findings


@pytest.mark.parametrize(
    ("clean_calls", "call", "is_unusual"),
    [
        ([("Thread.start", 1, Value.EMPTY)], ("Thread.join", 1, Value.EMPTY), False),
        ([("Executor.submit", 1, Value.OTHER)], ("Future.result", 1, Value.FALSE), True),
        ([("is_duplicate", 3, Value.FALSE)], ("is_duplicate", 5, Value.FALSE), False),
        ([("pay", 3, Value.OTHER)], ("pay", 5, Value.EMPTY), True),
        ([("pay", 1, Value.OTHER), ("pay", 2, Value.FALSE)], ("pay", 1, Value.FALSE), True),
        ([("pay", 1, Value.OTHER), ("pay", 2, Value.FALSE)], ("pay", 2, Value.FALSE), False),
    ],
)
def test_a_result_is_not_unusual_just_because_the_timing_has_changed(clean_calls, call, is_unusual):
    """Each call is a function, its step and its result."""

    def run_with(*calls):
        returns = [Return(function, True, 1, 1, step, value) for function, step, value in calls]
        return Mock(ending=Mock(returns=returns), trace=MagicMock(), origin_of=lambda _: Origin(number=1))

    case = Disturbance(run_with(call), run_with(*clean_calls), fault=Mock(), raised=Mock())
    assert len(case.returns) == 1
    assert any(case.unusual_returns(Value.FALSE, Value.EMPTY)) == is_unusual


@pytest.mark.parametrize(
    ("writes", "status", "is_honest"), [(True, 400, True), (True, 409, False), (False, 400, False)]
)
def test_of_all_refusals_only_a_400_after_a_failed_write_reports_the_failure(tmp_path, writes, status, is_honest):
    async def save_session(db):
        try:
            await (db.set("session", "dark") if writes else db.get("session"))
        except ConnectionError:
            return status

    suite = Suite({"a": [http("POST /theme", save_session)]}).explore(tmp_path, "error")
    assert (len(suite.findings), suite.rules) == ((0, {"error-response"}) if is_honest else (1, set()))
