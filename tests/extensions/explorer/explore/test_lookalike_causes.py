"""A bug gets its own cause, although the requests around it resemble the steps of another one."""

import pytest

from tests.extensions.explorer.explore.scripts import finding_of, key, mail, row

READ = "SELECT * FROM items WHERE id = 'a'"


def update(actor, value, column="price"):
    return f"{actor} UPDATE items SET {column} = {value} WHERE id = 'a'"


def script(*lines):
    return "\n".join(lines)


def lost_increment(clean, failed):
    return finding_of(clean, failed, [row("items", "a", price=2)], [row("items", "a", price=1)])


# -- locks -------------------------------------------------------------------------------------------------------------


def test_a_successor_that_releases_its_own_lock_is_not_blamed():
    def start(actor, value):
        return f"{actor} SET lock {actor} NX EX 5 -> OK holding the lease lock\n{actor} GET n -> {value}"

    def turn(actor, value):
        return script(start(actor, value), f"{actor} SET n {value + 1}", f"{actor} DEL lock -> 1")

    clean = script(turn("a", 0), turn("b", 1), turn("b", 2))
    pause = script(start("a", 0), "a delayed", "a loses the lease lock")
    failed = script(pause, turn("b", 0), turn("b", 1), "a SET n 1 ! stall", "a DEL lock -> nothing")
    finding = finding_of(clean, failed, [key("n", 3)], [key("n", 1)])
    assert (finding.cause.key, finding.process) == ("lock-outlived", "a")


@pytest.mark.parametrize("is_released", [True, False])
def test_a_program_with_a_lock_that_never_expires_is_not_advised_to_take_one(is_released):
    def start(actor):
        lines = [f"{actor} SETNX lock:{actor} 1 -> 1", f"{actor} {READ}"]
        return script(*lines, *([f"{actor} DEL lock:{actor} -> 1"] if is_released else []))

    clean = script(start("a"), update("a", 1), start("b"), update("b", 2))
    finding = lost_increment(
        clean, script(start("a"), "a delayed", start("b"), update("b", 1), update("a", "1") + " ! race")
    )
    assert (finding.cause.key, "took a lock" in finding.remedy) == ("lost-update", is_released)


# -- caches ------------------------------------------------------------------------------------------------------------


def miss(actor):
    return f"{actor} GET cache -> nothing\n{actor} {READ}"


@pytest.mark.parametrize("options", ["EX", "NX EX"])
def test_a_cache_beside_a_lost_update_is_neither_a_lock_nor_the_cause(options):
    def fill(actor, value):
        return f"{actor} SET cache {value} {options} -> OK"

    def turn(actor, value):
        return script(miss(actor), fill(actor, value), update(actor, value + 1), f"{actor} DEL cache -> 1")

    clean = script(turn("a", 0), turn("b", 1))
    late_fill = script(miss("a"), "a delayed", turn("b", 0), fill("a", 0) + " ! race", update("a", 1))
    overtaking = script("b DEL cache -> 1", miss("b"), fill("b", 0), update("b", 1))
    late_update = script(miss("a"), fill("a", 0), "a delayed", overtaking, update("a", 1) + " ! race")
    assert lost_increment(clean, late_fill).cause.key == "lost-update"
    assert lost_increment(clean, late_update).cause.key == "lost-update"


def test_a_stale_fill_is_the_cause_of_a_record_that_is_written_from_the_cache():
    change = script(update("admin", 2), "admin DEL cache -> 1")
    clean = script(miss("a"), "a SET cache 1 EX", change, miss("b"), "b SET cache 2 EX", "b SET quote 2")
    failed = script(miss("a"), "a delayed", change, "a SET cache 1 EX ! race", "b GET cache -> 1", "b SET quote 1")
    assert finding_of(clean, failed, [key("quote", 2)], [key("quote", 1)]).cause.key == "stale-cache-fill"


def test_the_invalidation_after_a_lost_update_erases_nothing_of_value():
    start, other = f"a GET cache -> 5\na {READ}", script(f"b {READ}", update("b", "{0}"), "b SET cache {0} EX")
    clean = script(start, update("a", 1), "a DEL cache -> 1", other.format(2))
    failed = script(start, "a delayed", other.format(1), update("a", 1) + " ! race", "a DEL cache -> 1")
    assert lost_increment(clean, failed).cause.key == "lost-update"


@pytest.mark.parametrize("is_deleted_again", [False, True])
@pytest.mark.parametrize(
    ("start", "end"),
    [("admin DEL cache -> 1", update("admin", 2)), (update("admin T", 2) + "\nadmin DEL cache -> 1", "admin COMMIT")],
)
def test_a_cache_that_is_invalidated_before_the_commit_is_blamed_on_the_writer(start, end, is_deleted_again):
    again = ["admin DEL cache -> 1"] if is_deleted_again else []
    clean = script(start, end, *again, miss("shop"), "shop SET cache 2 EX")
    failed = script(start, "admin delayed", miss("shop"), "shop SET cache 1 EX", f"{end} ! race", *again)
    finding = finding_of(clean, failed, [key("cache", 2)], [key("cache", 1)])
    assert ((finding.cause.key, finding.process) == ("early-invalidation", "admin")) is not is_deleted_again


# -- parts of one record -----------------------------------------------------------------------------------------------


def test_an_update_of_another_column_overwrites_nothing():
    clean = script(f"a {READ}", update("a", 10, "total"), update("b", 6))
    failed = script(f"a {READ}", "a delayed", update("b", 6), update("a", 11, "total") + " ! race")
    finding = finding_of(clean, failed, [row("items", "a", total=10)], [row("items", "a", total=11)])
    assert finding.cause.key == "unknown"


@pytest.mark.parametrize(
    ("write", "cause"),
    [
        ("SADD seats {}", "check-then-act"),
        ("HSET seats {} 1", "check-then-act"),
        ("ZADD seats 1 {}", "check-then-act"),
        ("HSET seats owner {}", "lost-update"),
    ],
)
def test_a_write_of_another_member_overwrites_nothing(write, cause):
    ann, bob = f"a {write.format('ann')}", f"b {write.format('bob')}"
    clean = script("a GET seats -> 0", ann, "b GET seats -> 1")
    failed = script("a GET seats -> 0", "a delayed", "b GET seats -> 0", bob, f"{ann} ! race")
    assert finding_of(clean, failed, [key("seats", ["ann"])], [key("seats", ["ann", "bob"])]).cause.key == cause


def test_a_field_after_a_value_with_spaces_can_be_overwritten():
    ours, theirs = "a HSET user name Ann Lee age 3", "b HSET user age 4"
    failed = script("a GET user", "a delayed", theirs, f"{ours} ! race")
    finding = finding_of(script("a GET user", ours, theirs), failed, [key("user", 4)], [key("user", 3)])
    assert finding.cause.key == "lost-update"


@pytest.mark.parametrize(("order", "cause"), [("id", "lost-update"), ("price", "paging-by-offset")])
def test_only_an_update_of_the_order_or_the_filter_moves_the_rows_of_a_listing(order, cause):
    first, second = (f"a SELECT price FROM items ORDER BY {order} LIMIT 1 OFFSET {n} -> SELECT 1" for n in (0, 1))
    clean = script(first, update("a", 1), second, update("b", 2))
    failed = script(first, "a delayed", update("b", 2), update("a", 1) + " ! race", second)
    assert lost_increment(clean, failed).cause.key == cause


def test_write_skew_is_shown_at_the_checked_write_and_not_at_its_audit_row():
    def check(actor):
        return f"{actor} GET checking -> 50\n{actor} GET savings -> 50"

    def audit(actor):
        return f"{actor} INSERT INTO audit VALUES ('{actor}')"

    clean = script(check("web.1"), "web.1 SET checking -30", audit("web.1"), check("web.2"))
    overtaking = script(check("web.2"), "web.2 SET savings -30", audit("web.2"))
    failed = script(check("web.1"), "web.1 delayed", overtaking, "web.1 SET checking -30 ! race", audit("web.1"))
    finding = finding_of(clean, failed, [row("audit", "a")], [row("audit", "a"), row("audit", "b")])
    assert finding.story[-1] == "Web.1 sends SET checking, although what it read is no longer true."


def test_the_facts_show_a_column_that_changes_and_changes_back():
    publish, withdraw, edit = update("a", 3, "state"), update("b", 0, "state"), update("b", "1, price = 2", "state")
    failed = script(f"a {READ}", "a delayed", withdraw, edit, f"{publish} ! race")
    finding = finding_of(
        script(f"a {READ}", publish), failed, [row("items", "a", price=1)], [row("items", "a", price=2)]
    )
    assert (finding.cause.key, len(finding.story), "state = 0" in finding.story[1]) == ("unknown", 4, True)


# -- unfinished work ---------------------------------------------------------------------------------------------------


def test_a_missing_renewal_is_no_missing_expiry():
    start = "a INCR n -> 1\na EXPIRE n 5\na INCR n -> 2"
    failed = f"{start} ! lose-reply\na INCR n -> 3 ! retry"
    assert (
        finding_of(f"{start}\na EXPIRE n 5", failed, [key("n", 2)], [key("n", 3)]).cause.key == "non-idempotent-retry"
    )


def test_a_lock_that_was_set_with_an_expiry_does_not_stay_for_ever():
    claim = "a SET lock a NX EX 5"
    start = f"{claim} -> OK holding the lease lock\na EXPIRE lock 5"
    failed = f"{start} ! crash-before\na killed\n{claim} -> nothing"
    assert finding_of(f"{start}\na POST /send ann", failed, [mail("ann")], []).cause.key == "unknown"


@pytest.mark.parametrize(("first", "cause"), [("SET heartbeat 1 EX", "ignored-error"), ("SET order 1", "dual-write")])
def test_a_heartbeat_is_not_half_of_a_dual_write(first, cause):
    clean = f"a {first}\na INSERT INTO orders VALUES (1)"
    assert finding_of(clean, f"{clean} ! error", [row("orders", "1")], []).cause.key == cause


@pytest.mark.parametrize(
    "start",
    [
        "relay DELETE FROM outbox RETURNING *",
        "relay SELECT * FROM outbox -> SELECT 1\nrelay UPDATE outbox SET sent = true",
        "relay SELECT * FROM outbox WHERE id > 0 -> SELECT 1\nrelay SET cursor 1",
    ],
)
def test_a_relay_that_polls_once_is_not_advised_to_use_an_outbox(start):
    finding = finding_of(f"{start}\nrelay POST /send ann", f"{start} ! crash-after\nrelay killed", [mail("ann")], [])
    assert (finding.cause.key, "outbox" in finding.remedy) == ("dual-write", False)


@pytest.mark.parametrize(("reader", "cause"), [("app@1", "check-then-act"), ("app@3", "unknown")])
def test_a_write_does_not_rest_on_the_read_of_a_third_task(reader, cause):
    ann, bob = "app@1 INSERT INTO seats VALUES ('ann')", "app@2 INSERT INTO seats VALUES ('bob')"
    first_check, second_check = f"{reader} SELECT * FROM seats -> nothing", "app@2 SELECT * FROM seats"
    clean = script(first_check, ann, f"{second_check} -> 1 row")
    failed = script(first_check, "app@1 delayed", f"{second_check} -> nothing", bob, f"{ann} ! race")
    expected, actual = [row("seats", "ann")], [row("seats", "ann"), row("seats", "bob")]
    assert finding_of(clean, failed, expected, actual).cause.key == cause
