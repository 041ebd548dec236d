"""An error status after an injected fault is an open failure, although the client exits with 0."""

from contextlib import suppress

from tenfold.extensions.explorer.explore.runs import Result
from tests.extensions.explorer.explore.races.web_world import explore_web


async def visit(db):
    await db.incr("visits")
    return 200


def test_a_request_that_answers_500_has_given_up():
    exploration = explore_web([visit], ["POST /visit"], faults="error", attempts=1)
    assert (exploration.findings, exploration.coverage.totals[Result.GAVE_UP]) == ([], 1)


def test_a_request_that_hides_the_error_behind_200_is_a_finding():
    async def quiet(db):
        with suppress(ConnectionError):
            await db.incr("visits")
        return 200

    (finding,) = explore_web([quiet], ["POST /quiet"], faults="error", attempts=1).findings
    assert finding.routes == ["POST /quiet"]


def test_a_client_that_repeats_the_failed_request_has_not_given_up():
    async def client(request):
        while await request("POST /visit") != 200:
            pass

    assert explore_web([visit], client, faults="error", attempts=1).verdict == "ok"
    assert explore_web([visit], client, faults="lose-reply", attempts=1).verdict == "differs"
