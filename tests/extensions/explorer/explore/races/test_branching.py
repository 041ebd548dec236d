"""Races as branches of one run, and the applications whose memory rules that out."""

import asyncio
import itertools

import pytest

from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Outgoing, OutgoingKind
from tests.extensions.explorer.explore.races.web_world import explore_web

ACCOUNT = [("accounts", "ann", {"cents": 100})]


async def deposit(db):
    await db.change("accounts", "ann", cents=(await db.read("accounts", "ann"))["cents"] + 10)
    return 200


async def add_atomically(db):
    await db.change("accounts", "ann", cents=lambda cents: cents + 10)
    return 200


def harms(exploration):
    return [entry.harm for entry in exploration.entries]


def needs_whole_runs(exploration):
    return "whole runs" in exploration.notes


def count_race_runs(exploration):
    return exploration.runs - len(exploration.clean)


def test_all_holds_of_a_request_share_one_run():
    async def order(db):
        for table in ("orders", "lines", "mails"):
            await db.add(table, {})
        return 201

    exploration = explore_web([order], ["POST /order"])
    assert (exploration.verdict, exploration.coverage.tried, count_race_runs(exploration)) == ("ok", 3, 1)


def test_a_finding_from_branches_is_confirmed_in_a_second_run():
    exploration = explore_web([deposit], ["POST /deposit"], ACCOUNT)
    assert harms(exploration) == ["cents of postgres:accounts/ann is 110 instead of 120"]
    assert count_race_runs(exploration) == 2


@pytest.mark.parametrize(("handler", "finding_count"), [(deposit, 1), (add_atomically, 0)])
def test_a_random_starting_balance_neither_hides_nor_fakes_a_lost_update(handler, finding_count):
    async def client(request):
        await request.store.add("accounts", {"cents": request.store.world.random.randrange(10**6)}, key="ann")
        await request(f"POST /{handler.__name__}")

    assert len(explore_web([handler], client).entries) == finding_count


async def cached_check(db):
    if not db.memory.get("has_bonus"):
        db.memory["has_bonus"] = bool(await db.rows("bonuses"))
    if db.memory["has_bonus"]:
        return 409
    await db.add("bonuses", {"cents": 5})
    return 200


async def cached_balance(db):
    stored = (await db.read("accounts", "ann"))["cents"]
    cents = max(stored, db.memory.get("cents", 0)) + 10
    await db.change("accounts", "ann", cents=cents)
    db.memory["cents"] = cents
    return 200


async def cached_names(db):
    stored = (await db.read("accounts", "ann")).get("names", "")
    names = max(stored, db.memory.get("names", "")) + "bob "
    await db.change("accounts", "ann", names=names)
    db.memory["names"] = names
    return 200


def rate_limited(handler):
    async def limited(db):
        db.memory["calls"] = db.memory.get("calls", 0) + 1
        return 429 if db.memory["calls"] > 2 else await handler(db)

    return limited


@pytest.mark.parametrize("servers", [("web",), ("web.1", "web.2")], ids=len)
@pytest.mark.parametrize(
    ("handler", "finding_count"),
    [
        (cached_check, 1),
        (cached_balance, 1),
        (cached_names, 1),
        (rate_limited(deposit), 1),
        (rate_limited(add_atomically), 0),
    ],
)
def test_an_application_with_state_in_memory_gets_whole_runs_and_their_verdict(handler, finding_count, servers):
    branched, whole = (
        explore_web([handler], [f"POST /{handler.__name__}"], ACCOUNT, servers=servers, has_checkpoints=has_checkpoints)
        for has_checkpoints in (True, False)
    )
    assert needs_whole_runs(branched) and len(branched.findings) == finding_count
    assert (branched.verdict, harms(branched), branched.unjudged) == (whole.verdict, harms(whole), {})


@pytest.mark.parametrize(("table", "is_written"), [("settings", False), ("accounts", True)])
def test_a_cache_in_memory_needs_whole_runs_only_if_a_branch_writes_its_source(table, is_written):
    async def pay(db):
        if "rows" not in db.memory:
            db.memory["rows"] = await db.rows(table)
        return await add_atomically(db)

    assert needs_whole_runs(explore_web([pay], ["POST /pay"], ACCOUNT)) is is_written


def test_a_rate_limit_on_the_partner_of_an_overlap_is_noticed():
    handlers = [deposit, rate_limited(add_atomically)]
    exploration = explore_web(handlers, ["POST /deposit", "POST /limited"], ACCOUNT, "overlap")
    assert needs_whole_runs(exploration)
    assert harms(exploration) == ["cents of postgres:accounts/ann is 110 instead of 120"]


def test_a_limit_on_mails_in_memory_does_not_hide_a_second_mail():
    async def welcome(db):
        if not (await db.read("accounts", "ann")).get("is_welcomed"):
            await db.change("accounts", "ann", is_welcomed=True)
            db.memory["mails"] = db.memory.get("mails", 0) + 1
            db.http.outgoing = [Outgoing(OutgoingKind.MAIL, "")] if db.memory["mails"] <= 2 else []
        return 204

    exploration = explore_web([welcome], ["POST /welcome"], ACCOUNT, servers=("web",))
    assert needs_whole_runs(exploration) and harms(exploration) == ["mail is sent twice instead of once"]


def test_a_random_token_is_not_taken_for_state_in_memory():
    async def log_in(db):
        await db.add("sessions", {"token": db.new_id()})
        return 200

    exploration = explore_web([log_in], ["POST /log_in"])
    assert exploration.verdict == "ok" and not needs_whole_runs(exploration)


def test_a_write_after_the_response_leads_to_whole_runs():
    tasks = []

    async def pay(db):
        await add_atomically(db)
        tasks.append(asyncio.ensure_future(db.incr("receipts")))
        return 200

    assert "after it has responded" in explore_web([pay], ["POST /pay"], ACCOUNT).notes["whole runs"]


def test_a_clock_that_ticks_after_the_first_pair_of_every_run_fakes_no_race():
    seconds = itertools.count()

    async def renew(db):
        if len(db.world.run.trace.branches) in (1, 3) or "now" not in db.memory:
            db.memory["now"] = next(seconds)
        await db.change("accounts", "ann", expires=db.memory["now"])
        return 200

    assert harms(explore_web([renew], ["POST /renew"], ACCOUNT, servers=("web",))) == []


def test_every_route_is_raced_before_any_other_fault_runs():
    async def visit(db):
        await db.incr("visits")
        return 200

    client, settings = ["POST /deposit", "POST /visit"], {"judged_plans_max": 2}
    exploration = explore_web([deposit, visit], client, ACCOUNT, "double-submit,lose-reply", settings=settings)
    assert {candidate.plan[0].action.kind for candidate in exploration.coverage.waiting} == {"lose-reply"}
    assert exploration.coverage.tried == 2


@pytest.mark.parametrize(("statement_s", "locks_row", "hold_s"), [(0, True, 0), (0.5, False, 0.5)])
def test_a_hold_ends_at_once_for_a_locked_out_statement_and_outlasts_a_slow_one(statement_s, locks_row, hold_s):
    clock, commits_s = lambda: asyncio.get_running_loop().time(), []

    async def pay(db):
        db.begin()
        db.statement_s = statement_s
        await (add_atomically(db) if locks_row else db.add("accounts", {}))
        db.statement_s, start_s = 0, clock()
        await db.commit()
        commits_s.append(clock() - start_s)
        return 200

    assert explore_web([pay], ["POST /pay"], ACCOUNT).verdict == "ok"
    assert max(commits_s) == pytest.approx(hold_s, abs=0.05)
