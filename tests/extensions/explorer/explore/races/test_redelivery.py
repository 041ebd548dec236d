"""`--redelivered`: a webhook that comes twice must take effect once."""

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.extensions.explorer.explore.races import remedies
from tenfold.extensions.explorer.gating.http_call import HttpCall
from tenfold.extensions.explorer.gating.plan import HttpPoint
from tenfold.extensions.explorer.gating.trace import HttpRequest
from tenfold.extensions.explorer.runtime.redelivery import parse_redelivery
from tests.extensions.explorer.explore.races.web_world import explore_web


def explore_webhook(*patterns, status_of_repeat=None, faults="resend", header="Stripe_Signature"):
    async def paid(db):
        if status_of_repeat and await db.read("payments", "event"):
            return status_of_repeat
        await db.add("payments", {"amount": 5}, key="event" if status_of_repeat else "")
        return 200

    async def client(request):
        await request("POST /paid", **{header: "secret"})

    return explore_web([paid], client, faults=faults, settings={"redelivered": patterns})


def notes_of(exploration):
    return [text for text in exploration.notes.values() if "--redelivered" in text]


@pytest.mark.parametrize("faults", ["resend", "overlap"])
def test_a_webhook_that_is_applied_twice_is_a_finding_whichever_faults_are_selected(faults):
    exploration = explore_webhook("POST /pa*", faults=faults)
    assert [finding.diagnosis.remedy for finding in exploration.findings] == [remedies.REDELIVERY]
    assert not notes_of(exploration)


def test_a_webhook_that_skips_a_known_event_passes():
    exploration = explore_webhook("POST /paid", status_of_repeat=200)
    assert (exploration.verdict, exploration.warnings) == ("ok", [])


def test_a_webhook_that_fails_on_a_known_event_is_advised_to_answer_with_success():
    (warning,) = explore_webhook("POST /paid", status_of_repeat=500).warnings
    assert warning.diagnosis.remedy == remedies.FAILED_REDELIVERY


@pytest.mark.parametrize(("further_requests", "finding_count"), [([], 1), (["GET /show"], 0)])
def test_a_table_that_only_webhooks_append_to_is_no_access_log(further_requests, finding_count):
    async def book(db, state):
        await db.change("orders", "1", state=state)
        return await show(db)

    async def show(db):
        await db.add("entries", {})
        return 200

    lines = ["POST /book/paid", "POST /book/refunded", *further_requests]
    rows = [("orders", "1", {"state": "new"})]
    exploration = explore_web([book, show], lines, rows, "resend", settings={"redelivered": ["POST /book/*"]})
    assert (len(exploration.findings), len(exploration.entries)) == (finding_count, 1)


def test_a_signature_header_only_suggests_the_option():
    exploration = explore_webhook()
    (note,) = notes_of(exploration)
    assert note.endswith("add --redelivered 'POST /paid'") and "secret" not in note
    assert exploration.coverage.planned == 0


def test_a_pattern_that_matches_no_route_gets_a_note():
    (note,) = notes_of(explore_webhook("POST /payed", header="Authorization"))
    assert "'POST /payed' matches no route" in note


@pytest.mark.parametrize(
    ("pattern", "matches"),
    [
        ("post  /hooks/*", True),
        ("/hooks/stripe", True),
        ("* /hooks/(?P<name>[a-z]+)", True),
        ("PUT /hooks/*", False),
        ("POST /hooks", False),
        ("POST /hooks/strip?", False),
    ],
)
def test_a_pattern_matches_the_whole_route_or_the_whole_path(pattern, matches):
    call = HttpCall("POST", "/hooks/stripe?live=1", (), b"", ())
    http = HttpRequest(call, HttpPoint("POST /hooks/(?P<name>[a-z]+)", 1), 1, "web")
    assert parse_redelivery([pattern]).includes(http) == matches


@pytest.mark.parametrize("pattern", ["", "POST", "hooks/*", "POST /a /b"])
def test_a_malformed_pattern_is_refused(pattern):
    with pytest.raises(InvalidArgument, match=r"redelivered.*a method and a path"):
        parse_redelivery([pattern])
