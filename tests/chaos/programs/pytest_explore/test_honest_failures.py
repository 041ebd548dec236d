"""A failure that the application has reported is no finding, however the test learns of it."""

from tests.chaos.programs.pytest_explore.suite_world import (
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
