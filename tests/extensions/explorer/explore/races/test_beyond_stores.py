"""Mails, calls and one-time values as a part of a race's outcome."""

import json

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Outgoing, OutgoingKind
from tests.extensions.explorer.explore.races.web_world import explore_web

ORDER = [("orders", "1", {"state": "paid", "voucher": "K7-QX"})]
REFUND = Outgoing(OutgoingKind.CALL, "POST bank")


def explore_refund(call, *, claims=False, calls_first=True):
    async def refund(db):
        if (await db.read("orders", "1"))["state"] != "paid":
            return 409
        db.http.outgoing = [call] if calls_first else []
        if not await db.change("orders", "1", where={"state": "paid"} if claims else None, state="refunded"):
            return 409
        db.http.outgoing = [call]
        return 200

    return explore_web([refund], ["POST /refund"], ORDER)


@pytest.mark.parametrize("claims", [False, True])
def test_a_second_call_is_a_finding_even_if_its_request_is_then_refused(claims):
    (finding,) = explore_refund(REFUND, claims=claims).findings
    assert finding.harm.endswith("POST bank is called twice instead of once")
    assert "only once that step has succeeded" in finding.diagnosis.remedy


def test_the_remedy_of_calling_after_the_claim_removes_the_finding():
    assert not explore_refund(REFUND, claims=True, calls_first=False).entries


def test_two_calls_with_one_idempotency_key_are_one():
    assert not explore_refund(REFUND._replace(idempotency_key="k"), claims=True).entries


def test_a_second_call_of_an_unknown_mock_is_a_warning_that_does_not_call_the_data_right():
    exploration = explore_refund(Outgoing(OutgoingKind.UNCERTAIN, "app.gateway"))
    (warning,) = exploration.warnings
    assert not exploration.findings and "app.gateway is called twice" in warning.harm and "right" not in warning.harm


@pytest.mark.parametrize(("headers", "count"), [({}, 0), ({"idempotency_key": "k"}, 1)])
def test_a_resent_put_may_notify_again_unless_it_has_an_idempotency_key(headers, count):
    async def state(db):
        await db.change("orders", "1", state="sent")
        db.http.outgoing = [Outgoing(OutgoingKind.MAIL, "")]
        return 200

    assert len(explore_web([state], lambda send: send("PUT /state", **headers), ORDER, "resend").findings) == count


def explore_reveal(line, response="K7-QX", rows=ORDER, *, checks_result=False):
    async def reveal(db, *_):
        if (await db.read("orders", "1"))["state"] != "paid":
            return 404
        if not await db.change("orders", "1", where={"state": "paid"}, state="shown") and checks_result:
            return 404
        db.http.response = response
        return 200

    return explore_web([reveal], [line], rows, "double-submit")


@pytest.mark.parametrize("response", ["K7-QX", "<p>K7-QX</p> is shown once, in any state"])
def test_a_one_time_value_that_both_callers_get_is_a_finding(response):
    (finding,) = explore_reveal("POST /reveal", response).findings
    assert "both callers receive the value of postgres:orders.voucher" in finding.harm
    assert not explore_reveal("POST /reveal", checks_result=True).entries


@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param(["POST /reveal/K7-QX"], id="the caller has sent it"),
        pytest.param(["PUT /reveal"], id="an update returns its record"),
        pytest.param(["DELETE /reveal"], id="a delete returns its record"),
        pytest.param(["POST /reveal", '{"state": "shown", "voucher": "K7-QX"}'], id="the new state is reported"),
        pytest.param(["POST /reveal", "K7-QX", [*ORDER, ("ads", "1", {"code": "K7-QX"})]], id="another record has it"),
    ],
)
def test_a_value_that_is_not_meant_for_one_caller_is_no_finding(arguments):
    exploration = explore_reveal(*arguments)
    assert (len(exploration.findings), len(exploration.warnings)) == (0, 1)


@pytest.mark.parametrize(("number", "count"), [(482913, 1), (2500, 0)])
def test_a_number_is_a_one_time_value_only_if_it_is_as_long_as_a_code(number, count):
    rows = [("orders", "1", {"state": "paid", "voucher": number})]
    assert len(explore_reveal("POST /reveal", str(number), rows).findings) == count


def test_a_value_that_is_cleared_counts_although_the_response_has_the_name_of_its_field():
    async def reveal(db):
        db.http.response = json.dumps(await db.read("orders", "1"))
        await db.change("orders", "1", voucher=None)
        return 200

    (finding,) = explore_web([reveal], ["POST /reveal"], ORDER).findings
    assert "orders.voucher" in finding.harm


@pytest.mark.parametrize("takes_lock", [False, True])
def test_a_mail_that_neither_request_sends_is_a_finding_until_both_take_one_lock(takes_lock):
    async def sign(db, name, other):
        db.begin()
        await db.read("orders", "1", for_update=takes_lock)
        await db.change("signers", name, signed=True)
        if (await db.read("signers", other))["signed"]:
            db.http.outgoing = [Outgoing(OutgoingKind.MAIL, "")]
        await db.commit()
        return 200

    rows = [*ORDER, ("signers", "ann", {"signed": False}), ("signers", "bob", {"signed": False})]
    findings = explore_web([sign], ["POST /sign/ann/bob", "POST /sign/bob/ann"], rows, "overlap").findings
    assert ["one common lock" in finding.diagnosis.remedy for finding in findings] == ([] if takes_lock else [True])


def findings_of_fill(line, *, expires, value="abc"):
    async def rates(db):
        if not await db.get("token"):
            db.http.outgoing = [REFUND]
            await db.set("token", value, ex=expires)
        return 200

    return explore_web([rates], [line]).findings


def test_two_readers_that_miss_a_cache_may_both_fetch_its_value():
    assert not findings_of_fill("GET /rates", expires=True)


@pytest.mark.parametrize(("line", "expires"), [("POST /rates", True), ("GET /rates", False)])
def test_a_marker_that_is_to_prevent_a_second_call_is_no_such_cache(line, expires):
    assert len(findings_of_fill(line, expires=expires)) == 1


@pytest.mark.parametrize("flag", [1, "true"])
def test_an_expiring_flag_behind_a_link_is_no_such_cache(flag):
    assert len(findings_of_fill("GET /rates", expires=True, value=flag)) == 1


@pytest.mark.parametrize(("response", "count"), [("K7-QX for Annabel", 0), ("K7-QX", 1)])
def test_a_response_that_shows_more_of_a_record_reports_it_and_one_with_a_single_text_reveals_that(response, count):
    rows = [("orders", "1", {"state": "paid", "voucher": "K7-QX", "buyer": "Annabel"})]
    assert len(explore_reveal("POST /reveal", response, rows).findings) == count
