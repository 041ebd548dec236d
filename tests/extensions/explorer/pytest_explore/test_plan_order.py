"""Which requests of a suite get their faults first, and what their sites are called."""

import inspect
import uuid

import pytest

from tests.extensions.explorer.pytest_explore.suite_world import Suite, expect, http


async def create_account(db):
    await db.insert("accounts", {"cents": 0}, "ada")


async def close_account(db):
    await db.update("accounts", "ada", {"closed": True})


async def list_accounts(db):
    await db.select("accounts")


async def migrate(db):
    await db.call("postgres", "CREATE", ["accounts"], [], lambda _: "ok")
    await db.update("versions", "1", {"done": True})


async def count_visit(db):
    await db.get("limit")
    await db.incr("visits")


def order_of(tmp_path, faults="lose-reply", **tests):
    return [plan.partition(" ")[2] for plan in Suite(tests).explore(tmp_path, faults).order]


def test_http_requests_precede_calls_and_arranging_comes_last(tmp_path):
    order = order_of(tmp_path, a=[migrate, create_account, close_account], b=[http("POST /visit", count_visit)])
    assert order[:3] == ["INCRBY visits", "UPDATE accounts", "GET limit"]
    assert set(order[3:]) == {"CREATE accounts", "UPDATE versions", "INSERT accounts"}


def test_a_call_that_creates_is_the_work_of_a_test_which_then_only_reads(tmp_path):
    order = order_of(tmp_path, a=[create_account, list_accounts], b=[count_visit])
    assert order[:2] == ["INSERT accounts", "INCRBY visits"]


def test_a_call_that_creates_before_an_http_request_arranges(tmp_path):
    assert order_of(tmp_path, a=[create_account, http("GET /", list_accounts)]) == [
        "SELECT accounts",
        "INSERT accounts",
    ]


def test_a_call_that_creates_its_table_on_first_use_is_work(tmp_path):
    assert order_of(tmp_path, a=[migrate, list_accounts]) == ["UPDATE versions", "SELECT accounts", "CREATE accounts"]


def test_a_job_precedes_the_call_that_has_queued_it(tmp_path):
    async def enqueue(db):
        await db.send("jobs", "mail")

    async def work(db):
        await db.receive("jobs")
        await db.incr("mails")

    order = order_of(tmp_path, a=[enqueue, work])
    assert order.index("INCRBY mails") < order.index("SendMessage jobs")


def test_every_route_that_writes_gets_a_plan_before_any_gets_a_second(tmp_path):
    async def pay(db):
        await db.incr("paid")
        await db.push("receipts", 1)
        await db.set("status", "paid")

    async def leave(db):
        await db.delete("session")

    tests = {"a": [http("POST /pay", pay)], "b": [http("POST /leave", leave)]}
    assert order_of(tmp_path, "error,lose-reply", **tests)[1] == "DEL session"


def test_a_write_that_comes_with_every_route_does_not_bring_them_all_to_the_front(tmp_path):
    async def pay(db):
        await db.incr("paid")
        await db.push("receipts", 1)

    tests = {page: [http(f"GET /{page}", count_visit)] for page in ("home", "help", "about")}
    order = order_of(tmp_path, **tests, pay=[http("POST /pay", pay)])
    assert set(order[:3]) == {"INCRBY paid", "RPUSH receipts", "INCRBY visits"}


def test_every_route_is_raced_before_any_other_fault_and_without_a_clean_rerun(tmp_path):
    async def pay(db):
        await db.incr("paid")

    tests = {page: [http(f"GET /{page}", count_visit)] for page in ("home", "help", "about")}
    suite = Suite({"pay": [http("POST /pay", pay)], **tests}).explore(tmp_path, "double-submit,throttle")
    assert [plan.split()[0] for plan in suite.order[:5]] == [*["double-submit"] * 4, "throttle"]
    assert "throttle INCRBY paid" in suite.order  # A race does not use up its site.
    assert all(suite.whole_runs[4:8])


def test_the_route_with_the_most_writes_goes_first(tmp_path):
    async def pay(db):
        await db.incr("paid")
        await db.push("receipts", 1)

    assert order_of(tmp_path, a=[http("POST /visit", count_visit), http("POST /pay", pay)])[0] == "INCRBY paid"


def test_each_likely_fault_of_a_write_precedes_the_failure_of_a_read(tmp_path):
    order = Suite({"a": [count_visit]}).explore(tmp_path, "error,lose-reply").order
    assert order[:2] == ["lose-reply INCRBY visits", "error INCRBY visits"]


# -- sites -------------------------------------------------------------------------------------------------------------


async def store(db, key):
    await db.set(key, 1)


async def save(db, key):
    await store(db, key)


async def open_shop(db):
    await save(db, "shop")


async def add_user(db, name="ada"):
    await save(db, f"user:{name}")


async def invite(db):
    await add_user(db, "bob")


def site_in(function):
    return f"SET (redis) at app.py:{inspect.getsourcelines(function)[1] + 1}"


def sites_of(tmp_path, **tests):
    results = Suite(tests).explore(tmp_path, "error").results
    return {site for result in results.values() for site in result.sites}


def test_the_site_of_a_shared_helper_is_the_nearest_line_that_tells_its_requests_apart(tmp_path):
    assert sites_of(tmp_path, a=[open_shop], b=[add_user], c=[invite]) == {site_in(open_shop), site_in(add_user)}


def test_a_line_that_sends_the_same_for_all_its_callers_is_one_site(tmp_path):
    assert sites_of(tmp_path, a=[add_user], b=[invite, expect("user:bob", 1)]) == {site_in(store)}


def test_a_finding_names_that_line_and_keeps_its_id_whichever_tests_run(tmp_path):
    async def add_to(db, key):
        await db.incr(key)

    async def like(db):
        await add_to(db, "likes")

    async def share(db):
        await add_to(db, "shares")

    alone = Suite({"a": [like]}, attempts=2).explore(tmp_path / "one", "lose-reply").findings[0]
    among_others = Suite({"a": [like], "b": [share]}, attempts=2).explore(tmp_path / "two", "lose-reply").findings[0]
    assert " in add_to: " in alone["headline"] and " in like: " in among_others["headline"]
    assert set(alone["ids"]) <= set(among_others["ids"])


# -- stale reads -------------------------------------------------------------------------------------------------------


def put_nut(db):
    return db.write("dynamodb", "PutItem", "shelf", {"n": 4}, "nut")


async def take(db):
    await db.write("dynamodb", "UpdateItem", "shelf", {"n": 3}, "nut")


async def describe(db):
    await db.call("dynamodb", "GetItem", ["shelf"], [], lambda data: data.table("shelf"))


def test_data_that_a_test_or_its_factory_has_arranged_is_never_stale(tmp_path):
    async def build_nut(db):
        await put_nut(db)

    tests = {
        "own": [put_nut, describe],
        "factory": [build_nut, http("GET /", describe)],
        "last": [take, put_nut, describe],
    }
    assert Suite(tests).explore(tmp_path, "stale-reads").order == []


def test_a_write_of_the_application_is_made_stale_once_the_arranged_data_is_old(tmp_path):
    (pause,) = Suite({"a": [put_nut, take, describe]}).explore(tmp_path, "stale-reads").pauses.values()
    assert (pause.point.shape.operation, pause.duration_s) == ("UpdateItem", 1.0)


@pytest.mark.parametrize(("is_random", "clean_reruns"), [(False, 1), (True, 2)])
def test_a_second_clean_rerun_is_made_only_for_data_that_differs(tmp_path, is_random, clean_reruns):
    async def log_in(db):
        await db.set("token", uuid.uuid4().hex if is_random else "fixed")

    suite = Suite({"a": [log_in]}, attempts=2).explore(tmp_path, "throttle")
    assert (suite.findings, suite.notes) == ([], [])
    assert suite.whole_runs[1:].count(()) == clean_reruns
