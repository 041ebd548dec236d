"""Each row of the table in docs/reference/exploration.md, with a correct application and the nearest bug."""

import asyncio
import itertools
import time

import pytest

from tenfold.extensions.explorer.explore.planning.agenda import Scope, Shard
from tenfold.extensions.explorer.explore.races.pair_judge import SLOW_IN_ANY_ORDER
from tenfold.extensions.explorer.explore.runs import Result
from tenfold.extensions.explorer.gating.trace import OVERDUE_S
from tests.extensions.explorer.explore.races.racing_routes import (
    CHECK,
    COUNTER,
    COUPON,
    assert_passes,
    only,
    redeem,
    registration,
)
from tests.extensions.explorer.explore.races.web_world import SqlError, explore_web

STOCK = [("stock", "apple", {"n": 9}), ("stock", "pear", {"n": 9})]


# -- serial outcomes, and data that no serial order gives --------------------------------------------------------------


def test_a_double_redemption_is_one_finding_with_the_read_and_the_write():
    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON)
    finding = only(exploration.findings)
    assert (finding.cause.key, finding.routes) == ("check-then-act", ["POST /redeem/{id}"])
    assert "postgres:credits gains 2 records instead of 1" in finding.headline
    assert [step.request.message.operation for step in finding.diagnosis.steps] == ["SELECT", "UPDATE", "INSERT"]
    assert "FOR UPDATE" in finding.remedy
    assert (exploration.exit_code, exploration.warnings) == (1, [])


def test_a_row_lock_makes_the_redemption_serial():
    async def redeem(db, code):
        db.begin()
        if (await db.read("coupons", code, for_update=True))["used"]:
            return 409
        await db.change("coupons", code, used=True)
        await db.add("credits", {"code": code, "id": db.new_id()})
        await db.commit()
        return 200

    assert_passes(explore_web([redeem], ["POST /redeem/C1"], COUPON))


def test_further_inserts_of_a_transaction_get_a_hold_only_in_a_thorough_search():
    async def order(db):
        db.begin()
        for table in ("orders", "lines", "prices"):
            await db.add(table, {})
        await db.change("stock", "apple", n=lambda n: n - 1)
        await db.commit()
        await db.add("mails", {})
        return 201

    def count_plans(**settings):
        return explore_web([order], ["POST /order"], STOCK, settings=settings).coverage.tried

    assert (count_plans(), count_plans(thorough=True)) == (4, 6)


def test_a_lock_outside_a_transaction_is_not_advised_again():
    async def redeem(db, code):
        if (await db.read("coupons", code, for_update=True))["used"]:
            return 409
        await db.change("coupons", code, used=True)
        await db.add("credits", {"code": code})
        return 200

    assert (
        "does not hold it until the write" in only(explore_web([redeem], ["POST /redeem/C1"], COUPON).findings).remedy
    )


@pytest.mark.parametrize("is_conditional", [True, False])
def test_a_write_without_effect_is_blamed_only_if_it_lost_to_the_other_request(is_conditional):
    async def redeem(db, code):
        if (await db.read("coupons", code))["used"]:
            return 409
        await db.remove("coupons", "expired")
        await db.change("coupons", code, where={"used": False} if is_conditional else None, used=True)
        await db.add("credits", {"code": code})
        return 200

    remedy = only(explore_web([redeem], ["POST /redeem/C1"], COUPON).findings).remedy
    assert ("Check its result" in remedy, "WHERE clause" in remedy) == (is_conditional, not is_conditional)


def test_a_request_that_rightly_creates_a_record_each_time_passes():
    async def orders(db):
        await db.read("coupons", "C1")
        await db.add("orders", {"item": "book"}, key=db.new_id())
        return 201

    assert_passes(explore_web([orders], ["POST /orders"], COUPON))


@pytest.mark.parametrize("status", [200, 401])
@pytest.mark.parametrize("is_atomic", [True, False])
def test_a_lost_increment_is_found_also_if_the_request_is_always_refused(is_atomic, status):
    async def visit(db):
        count = (await db.read("counters", "visits"))["n"]
        await db.change("counters", "visits", n=(lambda n: n + 1) if is_atomic else count + 1)
        return status

    exploration = explore_web([visit], ["GET /visit"], COUNTER)
    if is_atomic:
        assert_passes(exploration)
    else:
        assert only(exploration.findings).cause.key == "lost-update"
        assert "is 6 instead of 7" in exploration.findings[0].headline


@pytest.mark.parametrize("writes_all_columns", [True, False])
def test_overlap_finds_a_lost_change_of_another_route(writes_all_columns):
    async def rename(db, code):
        check = await db.read("checks", code)
        await db.change("checks", code, **(check if writes_all_columns else {}) | {"name": "new"})
        return 200

    async def ping(db, code):
        await db.change("checks", code, status="up")
        return 200

    for client in (["POST /rename/c1", "GET /ping/c1"], ["GET /ping/c1", "POST /rename/c1"]):
        exploration = explore_web([rename, ping], client, CHECK)
        if writes_all_columns:
            finding = only(exploration.findings)
            assert (finding.cause.key, len(finding.routes)) == ("lost-update", 2)
            assert "the change of status of postgres:checks/c1 is lost" in finding.headline
        else:
            assert_passes(exploration)


@pytest.mark.parametrize("inserts_if_missing", [True, False])
def test_a_deleted_record_must_not_return(inserts_if_missing):
    async def rename(db, code):
        if (check := await db.read("checks", code)) is None:
            return 404
        if await db.change("checks", code, name="new"):
            return 200
        if inserts_if_missing:
            await db.add("checks", check | {"name": "new"}, key=code)
        return 200 if inserts_if_missing else 404

    async def delete(db, code):
        return 204 if await db.remove("checks", code) else 404

    exploration = explore_web([rename, delete], ["POST /rename/c1", "POST /delete/c1"], CHECK)
    if inserts_if_missing:
        assert "postgres:checks/c1 exists although it was deleted" in only(exploration.findings).headline
    else:
        assert_passes(exploration)


def test_overlap_sends_a_later_request_that_lost_in_the_clean_run_with_the_session_of_its_own_run():
    async def login(db, session):
        await db.add("sessions", {}, key=session)
        return 200

    def transition(name):
        async def handler(db):
            if await db.read("sessions", db.headers["Cookie"].partition("=")[2]) is None:
                return 401
            if (await db.read("orders", "o1"))["state"] != "paid":
                return 409
            if await db.change("orders", "o1", where={"state": "paid"} if name == "ship" else None, state=name):
                await db.add(f"{name}_jobs", {"order": "o1"})
                return 200
            return 409

        handler.__name__ = name
        return handler

    async def client(request):
        session = request.new_id()
        await request(f"POST /login/{session}")
        assert await request("POST /ship", Cookie=f"id={session}") == 200
        await request("POST /cancel", Cookie=f"id={session}")

    handlers = [login, transition("ship"), transition("cancel")]
    exploration = explore_web(handlers, client, [("orders", "o1", {"state": "paid"})], "overlap")
    assert only(exploration.findings).routes == ["POST /cancel", "POST /ship"]


def test_two_users_whose_sessions_only_a_store_has_seen_compete_with_the_same_request():
    async def buy(db):
        if await db.read("sessions", db.headers["Cookie"]) is None:
            return 401
        if await db.rows("tickets"):
            return 409
        await db.add("tickets", {})
        return 201

    async def client(request):
        sessions = [request.new_id(), request.new_id()]
        for session in sessions:
            await request.store.add("sessions", {}, key=session)
        for session in sessions:
            await request("POST /buy", Cookie=session)

    exploration = explore_web([buy], client, faults="overlap")
    assert "tickets gains 2 records" in only(exploration.findings).headline
    assert exploration.coverage.tried == 1  # Holding the second user's request would stop the same code.


def test_the_last_request_before_a_limit_is_raced_too():
    async def attempt(db):
        if len(await db.rows("attempts")) >= 3:
            return 403
        await db.add("attempts", {})
        return 200

    finding = only(explore_web([attempt], ["POST /attempt"] * 4, faults="double-submit").findings)
    assert finding.pairing.a.occurrence == 3
    assert explore_web([attempt], ["POST /attempt"] * 2, faults="double-submit").coverage.planned == 1


@pytest.mark.parametrize("service", ["sqs", "payments"])
def test_a_second_message_or_call_is_found(service):
    async def redeem(db, code):
        if (await db.read("coupons", code))["used"]:
            return 409
        await db.change("coupons", code, used=True)
        await (db.send("mail", "thanks") if service == "sqs" else db.write("payments", "POST", "POST /pay", {"n": 1}))
        return 200

    assert "gains 2 records instead of 1" in only(explore_web([redeem], ["POST /redeem/C1"], COUPON).findings).headline


@pytest.mark.long
@pytest.mark.parametrize("is_idempotent", [True, False])
def test_the_work_of_a_slow_background_job_is_awaited(is_idempotent):
    async def redeem(db, code):
        if not (await db.read("coupons", code))["used"]:
            await db.change("coupons", code, used=True)
            await db.send("jobs", code)
        return 202

    async def worker(db):
        while True:
            if code := await db.receive("jobs"):
                await db.pause(1.5)
                await db.insert("credits", {"code": code}, key=code if is_idempotent else "")
                await db.acknowledge("jobs", code)
            await db.pause(0.1)

    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON, workers={"worker": worker})
    if is_idempotent:
        assert_passes(exploration)
    else:
        assert only(exploration.findings).damage[0].place == "postgres:credits"


@pytest.mark.parametrize("invalidates", [True, False])
def test_a_cache_may_lack_an_entry_but_not_keep_a_stale_one(invalidates):
    async def show(db):
        if await db.get("cached") is None:
            count = (await db.read("counters", "visits"))["n"]
            await db.set("cached", count, ex=True)
            if invalidates and (await db.read("counters", "visits"))["n"] != count:
                await db.delete("cached")
        return 200

    async def visit(db):
        await db.change("counters", "visits", n=lambda n: n + 1)
        await db.delete("cached")
        return 200

    exploration = explore_web([show, visit], ["GET /show", "POST /visit"], COUNTER, "overlap")
    if invalidates:
        assert_passes(exploration)
    else:
        assert only(exploration.findings).cause.key == "stale-cache-fill"
        assert "SELECT counters" in exploration.findings[0].story[0]


# -- a request that loses ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("writes_first", [False, True])
def test_a_new_kind_of_refusal_passes_unless_it_leaves_a_write(writes_first):
    async def attempt(db):
        if writes_first:
            await db.add("attempts", {"answer": 42})
        if not await db.set("busy", 1, nx=True):
            return 403
        if not writes_first:
            await db.add("attempts", {"answer": 42})
        await db.change("counters", "visits", n=lambda n: n + 1)
        await db.delete("busy")
        return 200

    exploration = explore_web([attempt], ["POST /attempt"], COUNTER)
    if writes_first:
        assert "attempts gains 2 records instead of 1; B is refused with 403" in only(exploration.findings).headline
    else:
        assert_passes(exploration)


@pytest.mark.parametrize(("status", "verdict"), [(200, "ok"), (302, "differs")])
def test_a_form_that_is_shown_again_is_a_refusal_and_a_redirect_is_not(status, verdict):
    async def comment(db):
        if not await db.set("busy", 1, nx=True):
            return status
        await db.add("comments", {"text": "first"})
        await db.delete("busy")
        return 302

    assert explore_web([comment], ["POST /comment"]).verdict == verdict


def test_a_form_that_is_shown_again_must_leave_no_write():
    async def order(db):
        await db.add("payments", {})
        if not await db.set("busy", 1, nx=True):
            return 200
        await db.add("orders", {})
        await db.delete("busy")
        return 302

    assert "B is refused with 200" in only(explore_web([order], ["POST /order"]).findings).headline


def test_a_loser_that_fails_without_a_trace_is_a_warning_and_fails_only_a_strict_search():
    exploration = explore_web([registration()], ["POST /register"])
    warning = only(exploration.warnings)
    assert "fails with 500" in warning.headline
    assert "already rejects" in warning.remedy
    assert (exploration.findings, exploration.exit_code) == ([], 0)
    assert explore_web([registration()], ["POST /register"], settings={"strict": True}).exit_code == 1
    assert_passes(explore_web([registration(handles_error=True)], ["POST /register"]))


def test_a_loser_whose_earlier_write_stays_is_a_finding():
    exploration = explore_web([registration(before="wallets")], ["POST /register"])
    assert "wallets gains 2 records instead of 1; A fails with 500" in only(exploration.findings).headline


@pytest.mark.parametrize("is_from_sequence", [True, False])
def test_an_id_that_the_loser_has_used_up_is_no_difference(is_from_sequence):
    async def register(db):
        if await db.read("users", "ann"):
            return 409
        db.world.count = getattr(db.world, "count", 0) + 1
        number = db.next_serial() if is_from_sequence else db.world.count
        try:
            await db.add("users", {"reference": f"user-{number}"}, key="ann")
        except SqlError:
            return 409
        return 201

    assert explore_web([register], ["POST /register"]).verdict == ("ok" if is_from_sequence else "differs")


async def other(db):
    await db.add("audit", {"status": 200})
    return 200


async def audit(db):
    await db.rows("audit")
    return 200


@pytest.mark.parametrize(
    ("others", "is_log"), [(["POST /other"], True), ([], False), (["POST /other", "GET /audit"], False)]
)
def test_what_a_loser_leaves_does_not_count_only_in_a_log(others, is_log):
    handlers = [registration(after="audit"), other, audit]
    exploration = explore_web(handlers, ["POST /register", *others], faults="double-submit")
    assert (len(exploration.warnings), len(exploration.findings)) == ((1, 0) if is_log else (0, 1))


def test_a_surplus_in_a_log_counts():
    handlers = [registration(before="audit"), other]
    assert explore_web(handlers, ["POST /register", "POST /other"], faults="double-submit").findings


@pytest.mark.parametrize("is_sorted", [True, False])
def test_a_deadlock_is_a_warning(is_sorted):
    async def order(db, *items):
        db.begin()
        for item in sorted(items) if is_sorted else items:
            await db.change("stock", item, n=lambda n: n - 1)
            await db.add("lines", {"item": item})
        await db.commit()
        return 200

    exploration = explore_web([order], ["POST /order/apple/pear", "POST /order/pear/apple"], STOCK)
    if is_sorted:
        assert_passes(exploration)
    else:
        assert (only(exploration.warnings).cause.key, exploration.findings) == ("deadlock", [])
        assert ["UPDATE stock" in step for step in exploration.warnings[0].story] == [True] * 4


def transfers(*, is_sorted=False, pause_s=0):
    async def transfer(db, *accounts):
        for account in sorted(accounts) if is_sorted else accounts:
            while not await db.set(account, "locked", nx=True):
                await db.pause(2)
        await db.pause(pause_s)
        await db.add("transfers", {"from": accounts[0]})
        for account in accounts:
            await db.delete(account)
        return 200

    return explore_web([transfer], ["POST /transfer/ann/bob", "POST /transfer/bob/ann"], faults="overlap")


@pytest.mark.long
def test_two_requests_that_wait_for_each_other_for_ever_are_a_finding():
    finding = only(transfers().findings)
    assert "neither request ends" in finding.headline
    assert finding.comparison[0].outcome.count("does not end") == 2
    assert_passes(transfers(is_sorted=True))


@pytest.mark.long
def test_requests_that_are_slow_in_any_order_are_not_said_to_hang():
    exploration = transfers(pause_s=OVERDUE_S + 1)
    assert (exploration.findings, list(exploration.unjudged.values())) == ([], [SLOW_IN_ANY_ORDER])


# -- serial data with other statuses -----------------------------------------------------------------------------------


def test_two_successes_with_serial_data_are_a_warning():
    async def redeem(db, code):
        if (await db.read("coupons", code))["used"]:
            return 409
        await db.change("coupons", code, used=True)
        return 200

    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON)
    assert (only(exploration.warnings).cause.key, exploration.findings) == ("check-then-act", [])


def test_two_successful_deletes_are_a_note():
    async def delete(db, code):
        if await db.read("checks", code) is None:
            return 404
        await db.remove("checks", code)
        return 204

    exploration = explore_web([delete], ["DELETE /delete/c1"], CHECK, settings={"strict": True})
    assert (len(exploration.race_notes), exploration.warnings, exploration.exit_code) == (1, [], 0)
    assert exploration.race_notes[0].summary.endswith("any one-time code or token is accepted twice.")


def test_another_order_of_a_list_is_a_note():
    async def notify(db):
        await db.push("feed", "begun")
        await db.push("feed", "ended")
        return 200

    exploration = explore_web([notify], ["POST /notify"])
    assert (len(exploration.race_notes), exploration.warnings, exploration.findings) == (1, [], [])


def test_current_times_are_no_difference():
    ticks = itertools.count()

    async def touch(db):
        await db.read("checks", "c1")
        await db.change("checks", "c1", seen=int(time.time()) + next(ticks) // 50)  # Most runs agree by chance.
        await db.add("pings", {"at": int(time.time()) + (db.world.driver.trace.hits != {})})
        return 200

    assert_passes(explore_web([touch], ["POST /touch"], CHECK))


@pytest.mark.parametrize("has_race", [False, True])
def test_slashes_at_the_ends_of_a_random_key_neither_block_nor_hide_a_verdict(has_race):
    forms = itertools.cycle(["{}", "{}/", "/{}", "{}//", "/{}/"])

    async def redeem(db, code):
        db.begin()
        if (await db.read("coupons", code, for_update=not has_race))["used"]:
            return 409
        await db.change("coupons", code, used=True)
        await db.add("credits", {}, key="token:" + next(forms).format(db.new_id()))
        await db.commit()
        return 200

    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON)
    if has_race:
        assert "gains 2 records instead of 1" in only(exploration.findings).headline
    else:
        assert_passes(exploration)


# -- outcomes that are not judged --------------------------------------------------------------------------------------


def test_serial_runs_that_disagree_are_not_judged():
    counts = itertools.count()

    async def sample(db):
        await db.read("checks", "c1")
        for _ in range(1 + next(counts)):
            await db.add("samples", {})
        return 200

    exploration = explore_web([sample], ["POST /sample"], CHECK)
    assert (exploration.verdict, exploration.entries) == ("unknown", [])
    assert "serial runs disagree" in exploration.unjudged["POST /sample"]
    assert "double-submit" not in exploration.notes["choices"]


def test_requests_that_never_overlap_are_not_judged():
    async def locked(db, code):
        while getattr(db.world, "is_busy_with_request", False):
            await asyncio.sleep(0.01)
        db.world.is_busy_with_request = True
        status = await redeem(db, code)
        db.world.is_busy_with_request = False
        return status

    exploration = explore_web([locked], ["POST /locked/C1"], COUPON)
    assert exploration.verdict == "unknown"
    assert exploration.coverage.totals[Result.NOT_JUDGED] == exploration.coverage.planned
    assert "sent nothing" in only(exploration.unjudged.values())


def test_requests_in_one_transaction_are_not_judged():
    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON, servers=("web.1",), shares_connection=True)
    assert (exploration.verdict, exploration.entries) == ("unknown", [])
    assert "one connection" in only(exploration.unjudged.values())


def test_one_server_is_enough_if_it_has_several_connections():
    finding = only(explore_web([redeem], ["POST /redeem/C1"], COUPON, servers=("web.1",)).findings)
    assert finding.cause.key == "check-then-act"


# -- resend, checks, merging -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("honours_key", [True, False])
def test_a_resent_request_with_a_key_must_take_effect_once(honours_key):
    async def pay(db):
        key = db.headers.get("Idempotency-Key")
        if not (honours_key and await db.read("payments", key)):
            await db.add("payments", {"amount": 5}, key=key if honours_key else "")
        return 201

    async def client(request):
        await request("POST /pay", Idempotency_Key="k1")

    exploration = explore_web([pay], client, faults="resend")
    if honours_key:
        assert_passes(exploration)
    else:
        assert only(exploration.findings).cause.key == "non-idempotent-retry"
        assert explore_web([pay], ["POST /pay"], faults="resend").coverage.planned == 0


def test_a_check_makes_a_finding_only_if_the_serial_orders_pass_it():
    async def visit(db):
        if not await db.set("busy", 1, nx=True):
            await db.add("audit", {})
            return 200
        await db.change("counters", "visits", n=lambda n: n + 1)
        await db.delete("busy")
        return 200

    def explore_with(check):
        return explore_web([visit], ["POST /visit"], COUNTER, check=check).verdict

    assert explore_with(lambda data: not data.table("audit")) == "violation"
    assert explore_with(lambda data: data.table("counters") == [{"n": 6}]) == "differs"


def test_routes_with_one_cause_have_one_entry_and_the_worst_comes_first():
    async def gift(db, code):
        return await redeem(db, code)

    async def visit(db):
        await db.change("counters", "visits", n=(await db.read("counters", "visits"))["n"] + 1)
        return 200

    rows = [*COUPON, ("coupons", "C2", {"used": False}), *COUNTER]
    client = ["POST /register", "POST /visit", "POST /redeem/C1", "POST /gift/C2"]
    exploration = explore_web([redeem, gift, visit, registration(before="wallets")], client, rows, "double-submit")
    routes = [finding.routes for finding in exploration.findings]
    assert routes == [["POST /visit"], ["POST /gift/{id}", "POST /redeem/{id}"], ["POST /register"]]


def test_parallel_callers_do_not_race_in_the_clean_runs():
    async def client(request):
        await asyncio.gather(request("POST /redeem/C1"), request("POST /redeem/C1"))

    exploration = explore_web([redeem], client, COUPON)
    assert all(len(run.data) == 2 for run in exploration.clean)
    assert "gains 2 records instead of 1" in only(exploration.findings).headline


@pytest.mark.extended
def test_shards_together_have_every_overlap():
    async def ping(db, code):
        await db.change("checks", code, status="up")
        return 200

    async def rename(db, code):
        await db.change("checks", code, **await db.read("checks", code) | {"name": "new"})
        return 200

    def count_findings(shard):
        settings = {"scope": Scope(shard=shard)}
        return len(explore_web([ping, rename], ["GET /ping/c1", "POST /rename/c1"], CHECK, settings=settings).findings)

    assert sum(count_findings(Shard(number, 7)) for number in range(1, 8)) == 1


def test_an_accepted_race_does_not_count():
    finding = only(explore_web([redeem], ["POST /redeem/C1"], COUPON).findings)
    exploration = explore_web([redeem], ["POST /redeem/C1"], COUPON, settings={"accepted": frozenset(finding.ids)})
    assert (exploration.verdict, list(exploration.accepted)) == ("ok", finding.ids)


def explore_box_deleted_while_filled(*, charges):
    async def fill(db):
        await db.change("checks", "c1", status="seen")
        if charges:
            await db.add("charges", {"cents": 5})
        await db.add("boxes", {}, key="1")
        await db.read("checks", "c1")
        await db.add("items", {}, key="1", references=("boxes", "1"))
        return 201

    async def delete(db):
        await db.change("checks", "c1", status="seen")
        if not await db.remove("boxes", "1"):
            return 404
        await db.remove("items", "1")
        return 204

    return explore_web([fill, delete], ["POST /fill", "POST /delete"], CHECK, "overlap")


def test_a_loser_whose_new_row_the_winner_deletes_is_only_a_warning():
    exploration = explore_box_deleted_while_filled(charges=False)
    assert exploration.findings == []
    assert only(exploration.warnings).harm == "A fails with 500; the stored data stays right"
    assert only(exploration.warnings).story[0] == "B sends `DELETE boxes 1`."


def test_a_loser_whose_new_row_the_winner_deletes_is_a_finding_if_its_charge_stays():
    assert "postgres:charges gains" in only(explore_box_deleted_while_filled(charges=True).findings).harm


def explore_resent_put(*, renames=True, further_requests=()):
    async def rename(db):
        if renames:
            await db.change("checks", "c1", name="new")
        await db.add("entries", {})
        return 200

    async def show(db):
        await db.add("entries", {})
        return 200

    async def pause(db):
        await db.change("checks", "c1", status="paused")
        return 200

    return explore_web([rename, show, pause], ["PUT /rename", "POST /show", *further_requests], CHECK, "resend")


def test_a_second_entry_of_a_resent_request_in_an_access_log_is_only_a_note():
    exploration = explore_resent_put()
    assert (exploration.verdict, exploration.warnings) == ("ok", [])
    assert "every route that writes appends to that log" in only(exploration.entries).harm


@pytest.mark.parametrize("variant", [{"renames": False}, {"further_requests": ["POST /pause"]}], ids=str)
def test_a_second_entry_of_a_resent_request_counts_if_it_is_its_product_or_a_route_lacks_one(variant):
    assert only(explore_resent_put(**variant).findings).harm == "postgres:entries gains 2 records instead of 1"
