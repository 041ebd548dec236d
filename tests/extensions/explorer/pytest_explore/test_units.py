"""The damage that a fault leaves is judged when its unit of work ends."""

from contextlib import suppress
from pathlib import Path

from tenfold.extensions.explorer.pytest_explore.replay_file import read_replay
from tests.extensions.explorer.pytest_explore.suite_world import Suite, expect, http

BALANCES = {"alice": 100, "bob": 0, "nuts": 10}


def explore(tmp_path, faults="error", attempts=1, options=None, **tests):
    return Suite(tests, BALANCES, attempts).explore(tmp_path, faults, **options or {})


# -- a surplus ---------------------------------------------------------------------------------------------------------


async def take_nut(db):
    await db.incr("nuts", -1)


def test_a_doubled_write_is_a_finding_although_the_test_overwrites_it(tmp_path):
    (finding,) = explore(tmp_path, "lose-reply", 2, a=[take_nut, lambda db: db.set("nuts", 50)]).findings
    assert finding["cause"] == "non-idempotent-retry"
    assert "nuts is 8 instead of 9, and the test passes" in finding["summary"]


def test_a_doubled_write_has_its_cause_and_value_although_the_test_stops_early(tmp_path):
    steps = [take_nut, expect("nuts", 9), take_nut, expect("nuts", 8)]
    (finding,) = explore(tmp_path, "lose-reply", 2, a=steps).findings
    assert finding["cause"] == "non-idempotent-retry" and "nuts is 8 instead of 9" in finding["headline"]


def test_a_doubled_job_that_its_consumer_drops_is_no_finding(tmp_path):
    async def enqueue(db):
        await db.push("jobs", "mail")

    async def work(db):
        await db.call("redis", "LPOP", ["jobs"], [9], lambda data: data.keys.pop("jobs", None))
        await db.set("mailed", 1)

    suite = explore(tmp_path, "lose-reply", 2, a=[enqueue, work])
    assert "lose-reply RPUSH jobs" in suite.order and suite.findings == []


def test_a_test_that_overwrites_a_swallowed_write_does_not_settle_it_for_the_others(tmp_path):
    async def take_quietly(db):
        with suppress(ConnectionError):
            await take_nut(db)

    suite = explore(tmp_path, a=[take_quietly, lambda db: db.set("nuts", 50)], b=[take_quietly, expect("nuts", 9)])
    assert [len(result.findings) for result in suite.results.values()] == [0, 1]


# -- half-done work ----------------------------------------------------------------------------------------------------


async def debit(db):
    await db.incr("alice", -10)


async def transfer(db):
    await debit(db)
    await db.incr("bob", 10)


def test_half_done_work_is_a_finding_if_the_test_reads_both_parts(tmp_path):
    suite = explore(tmp_path, a=[transfer, expect("alice", 90), expect("bob", 10)])
    (finding,) = suite.findings
    assert (
        "in transfer: INCRBY alice stays without INCRBY bob, so redis:db0/bob is 0 instead of 10" in finding["headline"]
    )
    assert (finding["cause"], len(finding["steps"]), suite.warnings) == ("dual-write", 2, [])
    assert suite.results["a"].failure and suite.results["a"].half_done


def test_a_call_that_only_reads_counts_as_the_tests_own_read_and_one_that_writes_does_not(tmp_path):
    async def read_balances(db):
        await db.get("alice")
        await db.get("bob")

    async def pay_interest(db):
        await read_balances(db)
        await db.set("interest", 1)

    assert len(explore(tmp_path / "read", a=[transfer, read_balances]).findings) == 1
    assert explore(tmp_path / "write", a=[transfer, pay_interest]).findings == []


def test_a_refund_without_its_debit_is_a_finding_and_a_count_of_failures_is_not(tmp_path):
    def buy(counter):
        async def view(db):
            try:
                await debit(db)
            except ConnectionError:
                await db.incr(counter, 10)
                return 503

        return explore(tmp_path / counter, a=[http("POST /buy", view), expect("alice", 90)])

    (finding,) = buy("alice").findings
    assert "has not taken effect, so redis:db0/alice is 110 instead of 90" in finding["headline"]
    assert finding["steps"][0].endswith("so that write is missing.") and len(finding["steps"]) == 2
    counting = buy("bob")
    assert (counting.findings, counting.warnings) == ([], [])


def test_half_done_work_is_a_warning_if_the_test_reads_one_part(tmp_path):
    suite = explore(tmp_path, a=[transfer, expect("bob", 10)])
    assert (suite.findings, len(suite.warnings), suite.results["a"].failure) == ([], 1, "")


def test_a_warning_does_not_keep_another_test_from_its_finding(tmp_path):
    suite = explore(tmp_path, a=[transfer], b=[transfer, expect("alice", 90), expect("bob", 10)])
    assert ([finding["also_in"] for finding in suite.results["b"].findings], suite.warnings) == (
        [["test_app.py::a"]],
        [],
    )


def test_a_later_write_does_not_hide_it_from_a_test_that_ignores_the_status(tmp_path):
    steps = [http("POST /pay", transfer, status=None), lambda db: db.set("alice", 1), lambda db: db.set("bob", 1)]
    (warning,) = explore(tmp_path, a=steps).warnings
    assert warning["headline"].startswith("Half-done work in POST /pay at app.py:")


def test_one_function_is_one_warning_for_all_routes_faults_and_gaps(tmp_path):
    async def place(db):
        await db.select("orders")
        await db.insert("orders", {}, "1")
        await db.update("lines", "1", {})
        await db.update("stock", "1", {})

    async def buy(db):
        await place(db)

    suite = explore(tmp_path, "error,lose-reply", a=[http("POST /place", place)], b=[http("POST /buy", buy)])
    (warning,) = suite.warnings
    assert (warning["routes"], len(warning["ids"])) == (["POST /buy", "POST /place"], 2)
    assert warning["headline"].endswith("in place: INSERT orders stays without UPDATE lines.")


def test_work_that_a_handler_undoes_is_not_reported(tmp_path):
    async def transfer_or_refund(db):
        await db.incr("alice", -10)
        try:
            await db.incr("bob", 10)
        except ConnectionError:
            await db.set("alice", 100)
            raise

    suite = explore(tmp_path, a=[transfer_or_refund, expect("alice", 90), expect("bob", 10)])
    assert "error INCRBY bob" in suite.order
    assert [len(entry["faults"]) for entry in suite.findings + suite.warnings] in ([], [2])  # The refund may fail too.
    for entry in suite.findings + suite.warnings:
        assert len(entry["steps"]) == 3 and entry["steps"][1].endswith("so that write is missing.")


def test_an_order_that_a_handler_cancels_is_a_note_and_the_stock_that_it_forgets_a_warning(tmp_path):
    def checkout(*first_writes):
        async def view(db):
            for key in first_writes:
                await db.set(key, "reserved")
            try:
                await db.incr("paid")
            except ConnectionError:
                with suppress(ConnectionError):
                    await db.set("order", "cancelled")
                raise

        return explore(tmp_path / first_writes[0], "error:redis", a=[http("POST /", view)])

    def single_fault_warnings(suite):
        return [entry["headline"] for entry in suite.warnings if len(entry["faults"]) == 1]

    careful = checkout("order")
    assert single_fault_warnings(careful) == [] and "SET order stays without INCRBY paid" in careful.notes[0]
    assert "SET stock stays without" in single_fault_warnings(checkout("stock", "order"))[0]


def test_stages_of_one_record_and_rounds_of_a_loop_are_only_warnings(tmp_path):
    async def process(db):
        await db.set("status", "running")
        await db.set("status", "done")

    async def load(db):
        for name in ("nut", "bolt"):
            await db.set(name, 1)

    tests = {"a": [process, expect("status", "done")], "b": [load, expect("nut", 1), expect("bolt", 1)]}
    suite = explore(tmp_path, "lose-reply", **tests)
    assert (suite.findings, len(suite.warnings)) == ([], 2)


def test_a_factory_and_a_job_that_is_delivered_again_are_only_notes(tmp_path):
    async def build(db):
        await db.insert("users", {}, "1")
        await db.insert("profiles", {}, "1")

    async def work(db):
        await db.receive("jobs")
        await transfer(db)
        await db.acknowledge("jobs", "pay")

    suite = explore(tmp_path, a=[build, http("POST /", take_nut)], b=[lambda db: db.send("jobs", "pay"), work])
    assert (suite.findings, suite.warnings, len(suite.notes)) == ([], [], 2)


def test_an_error_that_is_swallowed_between_two_writes_is_a_warning(tmp_path):
    async def transfer_quietly(db):
        with suppress(ConnectionError):
            await transfer(db)

    assert len(explore(tmp_path, a=[transfer_quietly]).warnings) == 1


def test_a_write_that_is_kept_for_later_is_only_a_note(tmp_path):
    async def transfer_soon(db):
        await db.incr("alice", -10)
        try:
            await db.incr("bob", 10)
        except ConnectionError:
            await db.push("credits", "bob")

    suite = explore(tmp_path, a=[transfer_soon])
    assert [entry for entry in suite.warnings if len(entry["faults"]) == 1] == []
    assert any("INCRBY alice stays without INCRBY bob" in note for note in suite.notes)


def test_the_same_clean_runs_observe_all_http_requests_of_a_test(tmp_path):
    async def sell(db):
        await take_nut(db)
        await db.incr("sales")

    def count_clean_runs(folder, *steps):
        suite = explore(tmp_path / folder, a=steps)
        assert len(suite.warnings) == len(steps)
        return suite.results["a"].runs - len(suite.order)

    pay = http("POST /pay", transfer)
    assert count_clean_runs("two", pay, http("POST /sell", sell)) == count_clean_runs("one", pay)


def test_within_a_transaction_of_a_fixture_only_savepoints_make_it_a_warning(tmp_path):
    with_savepoints, without = (
        Suite({"a": [transfer]}, BALANCES, commit_distance=distance).explore(tmp_path / str(distance), "error")
        for distance in (1, 0)
    )
    assert "INCRBY alice would last without INCRBY bob" in with_savepoints.warnings[0]["headline"]
    assert without.warnings == [] and "would last without" in without.notes[0]


def test_a_warning_can_be_accepted_and_replays_until_it_is_fixed(tmp_path):
    (warning,) = explore(tmp_path / "first", a=[transfer]).warnings
    accepted = explore(tmp_path / "second", options={"accepted": warning["ids"]}, a=[transfer])
    assert (accepted.warnings, list(accepted.results["a"].accepted)) == ([], warning["ids"])

    async def credit_first(db):
        await db.incr("bob", 10)
        await debit(db)

    options = {"replay": read_replay(Path(warning["replay"]))}
    assert explore(tmp_path / "third", options=options, a=[transfer]).warnings[0]["ids"] == warning["ids"]
    fixed = explore(tmp_path / "fourth", options=options, a=[credit_first])
    assert (fixed.warnings, fixed.results["a"].judged) == ([], 1)


# -- logs --------------------------------------------------------------------------------------------------------------


async def logged_debit(db):
    await db.insert("accesses", {"path": "/debit"})
    await debit(db)


async def logged_take(db):
    await db.insert("accesses", {"path": "/take"})
    await take_nut(db)


LOGGED_ROUTES = {"a": [http("POST /debit", logged_debit)], "b": [http("POST /take", logged_take)]}


def test_the_row_of_a_log_is_no_half_done_work(tmp_path):
    suite = explore(tmp_path, **LOGGED_ROUTES)
    assert "error INCRBY alice" in suite.order and (suite.warnings, suite.notes) == ([], [])


def test_the_row_of_a_log_counts_once_a_route_reads_its_table(tmp_path):
    async def list_accesses(db):
        await db.select("accesses")

    assert len(explore(tmp_path, **LOGGED_ROUTES, c=[http("GET /", list_accesses)]).warnings) == 2


async def audited_debit(db):
    await debit(db)
    with suppress(ConnectionError):
        await db.insert("audit", {"event": "debit"})


def test_a_row_that_one_route_does_without_and_nothing_reads_is_only_a_note(tmp_path):
    suite = explore(tmp_path, a=[http("POST /debit", audited_debit)])
    assert suite.warnings == [] and "stays without INSERT audit" in suite.notes[0]


def test_a_row_that_one_route_does_without_is_a_warning_if_another_reads_it(tmp_path):
    async def list_audit(db):
        await db.select("audit")

    assert len(explore(tmp_path, a=[http("POST /debit", audited_debit)], b=[http("GET /", list_audit)]).warnings) == 1


# -- middleware --------------------------------------------------------------------------------------------------------


def explore_behind_middleware(tmp_path, view):
    def wrap(inner):
        async def middleware(db):
            if not await db.get("settings"):
                await db.set("settings", 1)
            await inner(db)

        return middleware

    async def show(db):
        await db.get("nuts")

    pages = {page: [http(f"GET /{page}", wrap(show))] for page in ("home", "help")}
    return explore(tmp_path, **pages, a=[http("POST /", wrap(view))])


def test_the_write_of_a_middleware_is_no_part_of_a_views_work(tmp_path):
    suite = explore_behind_middleware(tmp_path, take_nut)
    assert suite.warnings == [] and "SET settings stays without INCRBY nuts" in suite.notes[0]


def test_half_done_work_in_the_view_behind_it_is_still_a_warning(tmp_path):
    (warning,) = explore_behind_middleware(tmp_path, transfer).warnings
    assert " in transfer: " in warning["headline"]
