"""Each cause is named when its steps are in the trace, on the wrong record, and not when one of them is absent.

The traces of the first tests are those of real programs, without their libraries' other requests.
"""

import pytest

from tenfold.client.dump import Record
from tenfold.extensions.explorer.explore.causes.catalog import CAUSES
from tenfold.extensions.explorer.explore.reporting.page import Replay, finding_section
from tenfold.extensions.explorer.explore.reporting.reports import _finding_lines
from tenfold.extensions.explorer.gating.job_queues.rq import Rq
from tests.extensions.explorer.explore.scripts import finding_of, key, mail, row


def test_causes_have_distinct_names_and_end_with_unknown():
    keys = [cause.key for cause in CAUSES]
    assert (len(set(keys)), keys[-1]) == (len(keys), "unknown")


# -- queues ------------------------------------------------------------------------------------------------------------

INVITE = """
    web     T INSERT INTO invites (email) VALUES ('ann') -> INSERT 0 1
    worker    BRPOP celery -> job-1
    web       LPUSH celery job-1 -> 1
    web       COMMIT
    worker    SELECT * FROM invites WHERE id = 1 -> SELECT 1
    worker    POST /send ann -> 202
"""
INVITE_READ_TOO_EARLY = """
    web     T INSERT INTO invites (email) VALUES ('ann') -> INSERT 0 1
    worker    BRPOP celery -> job-1
    web       LPUSH celery job-1 -> 1
    web       delayed
    worker    SELECT * FROM invites WHERE id = 1 -> nothing
    web       COMMIT ! race
"""


def test_a_job_that_is_queued_before_its_commit_is_blamed_on_its_producer():
    finding = finding_of(INVITE, INVITE_READ_TOO_EARLY, [mail("ann")], [])
    assert (finding.cause.key, finding.process) == ("queued-before-commit", "web")
    assert finding.story == [
        "Web sends LPUSH celery, which queues a job before its INSERT invites is committed.",
        "Worker receives that job.",
        "Worker reads with SELECT invites and finds nothing.",
        "Web sends COMMIT only now.",
    ]


def test_a_race_is_no_cause_of_a_record_that_its_clients_never_write():
    clean, failed = (f"{script.rstrip()}\nclock SET ticks 1" for script in (INVITE, INVITE_READ_TOO_EARLY))
    assert finding_of(clean, failed, [key("ticks", 1)], [key("ticks", 2)]).cause.key == "unknown"


def test_the_job_of_the_previous_round_is_not_queued_too_early():
    start = "web INSERT INTO invites (email) VALUES ('ann')\nweb LPUSH celery job-1 -> 1\n"
    work = "worker BRPOP celery -> job-1\nworker SELECT * FROM invites -> SELECT 1\nworker SET count 1\n"
    second = "web INSERT INTO invites (email) VALUES ('bob')"
    finding = finding_of(
        f"{start}{second}\n{work}", f"{start}web delayed\n{work}{second} ! race", [key("count", 2)], [key("count", 1)]
    )
    assert finding.cause.key == "unknown"


def test_a_job_whose_transaction_is_rolled_back_was_queued_too_early():
    order = "web{0} T INSERT INTO orders VALUES (1)\nweb LPUSH celery ann -> 1\nweb{0} COMMIT{1}\n"
    work = "worker BRPOP celery -> ann\nworker POST /send ann\n"
    failed = order.format("", " ! error") + work + order.format("@2", "") + work
    finding = finding_of(order.format("", "") + work, failed, [mail("ann")], [mail("ann")] * 2)
    assert (finding.cause.key, finding.process) == ("queued-before-commit", "web")


@pytest.mark.parametrize(("second_id", "cause"), [("lamp", "duplicate-job-id"), ("lamp-v3", "unknown")])
def test_a_job_that_is_dropped_for_its_id(second_id, cause):
    edit = "command UPDATE products SET cents = {} WHERE id = 'lamp'\ncommand EVALSHA wait add -> {}\n"
    take = "worker EVALSHA wait take -> a job holding the lease {}:lock\nworker SELECT * FROM products -> SELECT 1\n"
    render = "worker INSERT INTO listings VALUES ({}) ON CONFLICT (id) DO UPDATE SET cents = excluded.cents"
    first = edit.format(1900, "lamp") + take.format("lamp")
    clean = f"{first}{render.format(1900)}\n{edit.format(1500, second_id)}{take.format(second_id)}{render.format(1500)}"
    failed = f"{first}worker delayed\n{edit.format(1500, second_id)}{render.format(1900)} ! race"
    finding = finding_of(clean, failed, [row("listings", "lamp", cents=1500)], [row("listings", "lamp", cents=1900)])
    assert finding.cause.key == cause


@pytest.mark.parametrize(
    ("job_id", "job", "earlier_work", "is_named"),
    [
        ("ours", {}, "", True),
        ("ours", {"retries_left": "0"}, "", False),
        ("other", {}, "", False),
        ("ours", {}, "worker INCR sent\n", False),
    ],
    ids=["no retries", "retries used up", "another job", "partly done"],
)
def test_an_interrupted_job_of_rq_that_has_no_retries(job_id, job, earlier_work, is_named):
    clean = f"worker BLMOVE rq:queue:a -> ours\nworker ZADD rq:wip:a -> 1\n{earlier_work}worker POST /send ann"
    data = [key("rq:wip:a", {f"{job_id}:1": 5}), key(f"rq:job:{job_id}", job)]
    finding = finding_of(clean, f"{clean} ! crash-before\nworker killed", [mail("ann")], data, job_queues=[Rq()])
    assert (finding.cause.key == "job-without-retries") == is_named


@pytest.mark.parametrize(("is_early", "cause"), [(True, "early-acknowledgement"), (False, "unknown")])
def test_the_acknowledgement_of_an_earlier_message_of_a_batch_is_not_early(is_early, cause):
    receipt, acknowledgement = "worker ReceiveMessage jobs -> a b holding a message\n", "worker DeleteMessage jobs\n"
    first, second = "worker POST /send a\n", "worker POST /send b"
    start = receipt + (acknowledgement + first if is_early else first + acknowledgement)
    failed = f"{start}{second} ! crash-before\nworker killed"
    assert finding_of(start + second, failed, [mail("a"), mail("b")], [mail("a")]).cause.key == cause


# -- conflicts ---------------------------------------------------------------------------------------------------------

TRANSFER = """api@{0} T SELECT * FROM accounts WHERE id = '{1}' FOR UPDATE -> SELECT 1
    api@{0} T SELECT * FROM accounts WHERE id = '{2}' FOR UPDATE -> SELECT 1
    api@{0} T UPDATE accounts SET cents = {3}
    api@{0} COMMIT
"""
DEADLOCK = """
    api@1 T SELECT * FROM accounts WHERE id = 'ann' FOR UPDATE -> SELECT 1
    api@1   delayed
    api@2 T SELECT * FROM accounts WHERE id = 'bob' FOR UPDATE -> SELECT 1
    api@2 T SELECT * FROM accounts WHERE id = 'ann' FOR UPDATE -> error 40P01 deadlock detected
    api@1 T SELECT * FROM accounts WHERE id = 'bob' FOR UPDATE -> SELECT 1 ! race
    api@1 T UPDATE accounts SET cents = 700
    api@1   COMMIT
"""
TRANSFERS = TRANSFER.format(1, "ann", "bob", 700) + TRANSFER.format(2, "bob", "ann", 750)
BALANCES = [row("accounts", "ann", cents=750)], [row("accounts", "ann", cents=700)]


def test_a_deadlock_that_is_not_retried():
    finding = finding_of(TRANSFERS, DEADLOCK, *BALANCES)
    assert (finding.cause.key, finding.store_errors) == ("deadlock", [])
    assert "WHERE id = 'ann' FOR UPDATE, and gets 40P01 deadlock detected" in finding.story[2]
    assert finding.story[0] == "Api takes a lock with SELECT * FROM accounts WHERE id = 'ann' FOR UPDATE."


def test_a_deadlock_that_was_retried_is_shown_but_is_not_the_cause():
    retry = "api@2 T SELECT * FROM accounts WHERE id = 'bob' FOR UPDATE -> SELECT 1\napi@2 COMMIT"
    finding = finding_of(TRANSFERS, DEADLOCK + retry, *BALANCES)
    assert finding.cause.key == "unknown"
    assert finding.store_errors == [
        "Another task of api sends SELECT accounts, and postgres answers 40P01 deadlock detected."
    ]


@pytest.mark.parametrize("answer", ["nothing", "error 40001 could not serialize access"])
def test_a_write_that_loses_a_conflict_and_is_not_retried(answer):
    read = "worker.{} SELECT n, version FROM stock WHERE id = 'nut' -> SELECT 1\n"
    write = "worker.{} UPDATE stock SET n = {}, version = 2 WHERE id = 'nut' AND version = 1"
    clean = f"{read.format(1)}{write.format(1, 4)}\n{read.format(2)}{write.format(2, 3)}"
    overtaking = f"worker.1 delayed\n{read.format(2)}{write.format(2, 4)}\n"
    failed = f"{read.format(1)}{overtaking}{write.format(1, 4)} -> {answer} ! race"
    finding = finding_of(clean, failed, [row("stock", "nut", n=3)], [row("stock", "nut", n=4)])
    assert (finding.cause.key, finding.story[0]) == ("unretried-conflict", "Worker.2 sends UPDATE stock.")


# -- repeats -----------------------------------------------------------------------------------------------------------

TOP_UP = """web GET idempotency:k -> nothing
    web T UPDATE cards SET cents = cents + 2500 WHERE id = 'gift'
    web COMMIT
    web LPUSH receipts {0} -> 1{1}
    worker BRPOP receipts -> {0}
    worker POST /send ann
"""


@pytest.mark.parametrize("second_job", ["job-1", "job-2"])
def test_a_key_that_is_stored_after_the_commit_is_not_advised_again_and_the_consumer_is_not_blamed(second_job):
    marker = "web SET idempotency:k done EX 86400"
    failed = TOP_UP.format("job-1", " ! lose-reply") + TOP_UP.format(second_job, "") + marker
    expected, actual = (
        [mail("ann"), row("cards", "gift", cents=25)],
        [*[mail("ann")] * 2, row("cards", "gift", cents=50)],
    )
    finding = finding_of(TOP_UP.format("job-1", "") + marker, failed, expected, actual)
    assert (finding.cause.key, finding.process) == ("non-idempotent-retry", "web")
    assert "because the SET that records the work comes only later" in finding.story[2]
    assert "only after the effect" in finding.remedy


@pytest.mark.parametrize(("write", "cause"), [("INCRBY n", "non-idempotent-retry"), ("SET n", "unknown")])
def test_a_test_that_stops_at_its_first_assertion_has_no_more_writes_than_usual(write, cause):
    clean = f"test {write} 3\ntest GET n -> 3\ntest {write} 4\ntest GET n -> 7"
    finding = finding_of(clean, f"test {write} 3 ! lose-reply\ntest {write} 3 ! retry\ntest GET n -> 6")
    assert finding.cause.key == cause


def test_a_repeated_update_of_another_column_is_not_the_cause():
    count, name = "web UPDATE users SET visits = visits + 1", "web UPDATE users SET name = '{}'"
    clean, failed = f"{count}\n{name.format('a')}", f"{count} ! lose-reply\n{count} ! retry\n{name.format('b')}"
    assert (
        finding_of(clean, failed, [row("users", "1", name="a")], [row("users", "1", name="b")]).cause.key == "unknown"
    )


def test_a_write_that_has_a_condition_is_not_advised_to_get_one():
    insert = "web INSERT INTO payments VALUES ({}) ON CONFLICT DO NOTHING"
    failed = f"{insert.format(1)} ! lose-reply\n{insert.format(2)}"
    finding = finding_of(insert.format(1), failed, [row("payments", "1")], [row("payments", "1"), row("payments", "2")])
    assert (finding.cause.key, "has a condition" in finding.remedy) == ("non-idempotent-retry", True)
    assert finding.headline.startswith("Non-idempotent retry in web:")


# -- races -------------------------------------------------------------------------------------------------------------


def test_a_repeated_delete_erases_what_was_created_again():
    receipt, deletion = "worker ReceiveMessage jobs -> purge holding a message\n", "worker DEL avatar -> 1"
    upload, acknowledgement = "web SET avatar new\n", "worker DeleteMessage jobs\n"
    clean = f"{receipt}{deletion}\n{acknowledgement}{upload}"
    failed = f"{receipt}{deletion} ! crash-after\nworker killed\n{upload}{receipt}{deletion}\n{acknowledgement}"
    finding = finding_of(clean, failed, [key("avatar", "new")], [])
    assert finding.cause.key == "erased-write"
    assert finding.story[1:] == [
        "Web sends SET avatar.",
        "Worker sends DEL avatar again, which erases that newer write.",
    ]


def test_a_delete_of_a_list_erases_the_entry_that_came_after_its_read():
    flush = "worker LRANGE buffer 0 -1 -> [a]\nworker RPUSH archive a\n"
    clean = f"{flush}worker DEL buffer\nweb RPUSH buffer b\nworker LRANGE buffer 0 -1 -> [b]\nworker RPUSH archive b"
    failed = f"{flush}worker delayed\nweb RPUSH buffer b\nworker DEL buffer ! race"
    assert finding_of(clean, failed, [key("archive", ["a", "b"])], [key("archive", ["a"])]).cause.key == "erased-write"


@pytest.mark.parametrize(
    ("rival_row", "condition", "cause", "advice"),
    [
        ("nut", "", "lost-update", "one atomic operation"),
        ("nut", " AND state = 'open'", "lost-update", "change and change back"),
        ("bolt", "", "unknown", "No known pattern"),
    ],
)
def test_an_update_is_lost_only_on_its_own_row(rival_row, condition, cause, advice):
    read, write = (
        "web SELECT n FROM stock WHERE id = 'nut' -> 5\n",
        f"web UPDATE stock SET n = 4 WHERE id = 'nut'{condition}",
    )
    rival = f"admin UPDATE stock SET n = n + 5 WHERE id = '{rival_row}'\n"
    failed = f"{read}web delayed\n{rival}{write} ! race"
    finding = finding_of(f"{read}{write}\n{rival}", failed, [row("stock", "nut", n=9)], [row("stock", "nut", n=4)])
    assert (finding.cause.key, advice in finding.remedy) == (cause, True)


@pytest.mark.parametrize(("operation", "service"), [("SET", "redis"), ("index", "elasticsearch")])
def test_two_clients_write_a_copy_in_the_other_order(operation, service):
    update, copy = "web.{} UPDATE products SET cents = {}\n", f"web.{{}} {operation} price {{}}"
    second = f"{update.format(2, 15)}{copy.format(2, 15)}\n"
    clean = f"{update.format(1, 19)}{copy.format(1, 19)}\n{second}"
    failed = f"{update.format(1, 19)}web.1 delayed\n{second}{copy.format(1, 19)} ! race"
    expected, actual = ([Record(service, "", "price", cents)] for cents in (15, 19))
    assert finding_of(clean, failed, expected, actual).cause.key == "stale-overwrite"


@pytest.mark.parametrize(("release", "cause"), [("worker.2 DEL lock -> 1\n", "foreign-unlock"), ("", "lock-outlived")])
def test_a_waiter_releases_the_lock_of_another(release, cause):
    claim = "worker.{} SET lock 1 NX EX 5 -> OK holding the lease lock\n"
    work = claim + "worker.{} GET n -> 0\n"
    clean = "".join(f"{work.format(n, n)}worker.{n} SET n {n}\nworker.{n} DEL lock\n" for n in (1, 2))
    overtaking = f"worker.2 SET lock 1 NX EX 5 -> nothing\n{release}{work.format(2, 2)}worker.2 SET n 1\n"
    failed = f"{work.format(1, 1)}worker.1 delayed\n{overtaking}worker.1 SET n 1 ! race\nworker.1 DEL lock"
    assert finding_of(clean, failed, [key("n", 2)], [key("n", 1)]).cause.key == cause


def test_a_lock_that_is_released_before_the_commit_has_not_expired():
    work = """worker.{0} SET lock 1 NX EX 5 -> OK holding the lease lock
        worker.{0} T SELECT n FROM stock -> {1}
        worker.{0} T UPDATE stock SET n = {2}
        worker.{0} DEL lock
    """
    clean = f"{work.format(1, 5, 4)}worker.1 COMMIT\n{work.format(2, 4, 3)}worker.2 COMMIT"
    failed = f"{work.format(1, 5, 4)}worker.1 delayed\n{work.format(2, 5, 4)}worker.1 COMMIT ! race\nworker.2 COMMIT"
    finding = finding_of(clean, failed, [row("stock", "nut", n=3)], [row("stock", "nut", n=4)])
    assert (finding.cause.key, "until its write is committed" in finding.remedy) == ("lost-update", True)


def test_an_idempotency_key_is_no_cache_entry():
    start = "web GET done:1 -> nothing\nweb SELECT n FROM stock -> 5\n"
    rival, write, marker = "admin UPDATE stock SET n = 9\n", "web UPDATE stock SET n = 4", "\nweb SET done:1 yes\n"
    failed = f"{start}web delayed\n{rival}{write} ! race{marker}"
    finding = finding_of(start + write + marker + rival, failed, [row("stock", "a", n=9)], [row("stock", "a", n=4)])
    assert finding.cause.key == "lost-update"


def test_a_client_that_ignores_a_refusal_is_not_advised_to_use_a_condition():
    check, claim = "web.{} GET seat -> {}\n", "web.{0} SET seat {0} NX -> {1}\nweb.{0} POST /send ticket\n"
    clean = check.format(1, "nothing") + claim.format(1, "OK") + check.format(2, "1")
    overtaking = "web.1 delayed\n" + check.format(2, "nothing") + claim.format(2, "OK")
    failed = check.format(1, "nothing") + overtaking + claim.format(1, "nothing ! race")
    finding = finding_of(clean, failed, [mail("ticket")], [mail("ticket")] * 2)
    assert (finding.cause.key, "already refused" in finding.remedy) == ("check-then-act", True)


@pytest.mark.parametrize(("sees_second", "cause"), [(True, "inconsistent-read"), (False, "unknown")])
def test_a_sum_of_two_reads_sees_half_of_a_transfer(sees_second, cause):
    first, second, total = "audit GET ann -> 9\n", "audit GET bob -> 9", "\naudit SET total 18"
    transfer = "bank INCRBY ann -5\nbank INCRBY bob 5\n"
    late = f"{first}audit delayed\n{transfer}{second} ! race{total}"
    early = f"{first}{second}\naudit delayed\n{transfer}{total.strip()} ! race"
    finding = finding_of(
        transfer + first + second + total, late if sees_second else early, [key("total", 18)], [key("total", 23)]
    )
    assert finding.cause.key == cause


# -- unfinished work ---------------------------------------------------------------------------------------------------


def counter_without_expiry(user, failure):
    clean = "\n".join(f"web INCR hits:{name} -> 1\nweb EXPIRE hits:{name} 60" for name in ("ann", "bob"))
    failed = clean.replace(f"-> 1\nweb EXPIRE hits:{user} 60", failure.format(user))
    expected = [key(f"hits:{name}", 1, expires=True) for name in ("ann", "bob")]
    return finding_of(
        clean, failed, expected, [key(f"hits:{name}", 1, expires=name != user) for name in ("ann", "bob")]
    )


@pytest.mark.parametrize(
    "failure", ["-> 1 ! crash-after\nweb killed", "-> 1 ! lose-reply\nweb INCR hits:{} -> 2 ! retry"]
)
def test_a_counter_without_its_expiry_is_one_finding_for_all_keys(failure):
    first, second = counter_without_expiry("ann", failure), counter_without_expiry("bob", failure)
    assert first.cause.key == "missing-expiry"
    assert first.has_same_cause(second.evidence)


def test_a_lock_without_its_expiry_keeps_the_work_from_being_done():
    clean = "worker SETNX lock 1 -> 1\nworker EXPIRE lock 5 -> 1 holding the lease lock\nworker POST /send ann"
    failed = "worker SETNX lock 1 -> 1 ! crash-after\nworker killed\nworker SETNX lock 1 -> nothing"
    assert finding_of(clean, failed, [mail("ann")], [key("lock", 1)]).cause.key == "missing-expiry"


def test_the_relay_of_an_outbox_is_not_advised_to_use_one():
    poll, mark = "relay SELECT * FROM outbox WHERE NOT sent -> {}\n", "relay UPDATE outbox SET sent = true"
    clean = f"{poll.format(1)}{mark}\nrelay POST /send ann\n{poll.format('nothing')}"
    failed = f"{poll.format(1)}{mark} ! crash-after\nrelay killed\n{poll.format('nothing')}"
    finding = finding_of(clean, failed, [mail("ann")], [])
    assert (finding.cause.key, "outbox" in finding.remedy) == ("dual-write", False)


def test_the_same_bug_in_keys_of_another_kind_is_another_finding():
    clean = "web INCR hits:ann\nweb INCR credits:ann"
    expected = [key("hits:ann", 1), key("credits:ann", 1)]
    findings = []
    for name in ("hits:ann", "credits:ann"):
        failed = clean.replace(name, f"{name} ! lose-reply\nweb INCR {name} ! retry")
        findings.append(finding_of(clean, failed, expected, [key(it.key, 1 + (it.key == name)) for it in expected]))
    assert not findings[0].has_same_cause(findings[1].evidence)


def test_a_marker_that_makes_the_next_attempt_skip_the_work():
    claim = "worker SET sent:1 yes NX"
    failed = f"{claim} -> OK ! crash-after\nworker killed\n{claim} -> nothing"
    finding = finding_of(f"{claim} -> OK\nworker POST /send ann", failed, [mail("ann")], [])
    assert (finding.cause.key, "skips the rest" in finding.story[-1]) == ("dual-write", True)


def test_the_bookkeeping_of_a_queue_is_no_compensation():
    start = "worker BLMOVE jobs taken -> 1\nworker INSERT INTO listings VALUES (1)\n"
    failed = f"{start}worker POST /send ann ! error\nworker ZADD jobs later 1"
    finding = finding_of(f"{start}worker POST /send ann", failed, [mail("ann")], [key("jobs", ["later"])])
    assert finding.cause.key != "forgotten-compensation"


def test_a_failed_read_that_is_taken_for_an_empty_one():
    failed = "web GET cart ! error\nweb SET cart [b]"
    finding = finding_of(
        "web GET cart -> [a]\nweb SET cart [a,b]", failed, [key("cart", ["a", "b"])], [key("cart", ["b"])]
    )
    assert (finding.cause.key, "not an empty result" in finding.remedy) == ("ignored-error", True)


# -- no cause ----------------------------------------------------------------------------------------------------------


def test_without_a_cause_the_writes_of_the_wrong_record_stand_beside_those_of_a_clean_run():
    clean = "web.1 SET plan gold -> OK\nweb.1 SET other 1\nweb.2 SET plan free -> OK"
    failed = "web.1 delayed\nweb.2 SET plan free -> OK\nweb.1 SET plan gold -> OK ! race\nweb.1 SET other 1"
    finding = finding_of(clean, failed, [key("plan", "free")], [key("plan", "gold")])
    assert finding.cause.key == "unknown"
    assert finding.story == ["Web.2 sends SET plan free (OK).", "Web.1 sends SET plan gold (OK), and it arrives late."]
    assert finding.clean_story == ["Web.1 sends SET plan gold (OK).", "Web.2 sends SET plan free (OK)."]


def test_the_facts_include_the_writes_to_what_the_writer_reads():
    poll, copy, order = "copier SELECT id FROM orders\n", "copier POST /send 1", "web INSERT INTO orders VALUES (2)\n"
    clean = f"{poll}{copy}\n{order}{poll}copier POST /send 2"
    finding = finding_of(clean, f"{poll}copier delayed\n{order}{copy} ! race", [mail("1"), mail("2")], [mail("1")])
    assert (finding.cause.key, finding.story[1]) == ("unknown", "Web sends INSERT INTO orders VALUES (2) (ok).")


def test_reports_show_the_clean_run_and_the_errors_of_a_store(tmp_path):
    retry = "api@2 T SELECT * FROM accounts WHERE id = 'bob' FOR UPDATE -> SELECT 1\napi@2 COMMIT"
    finding, replay = finding_of(TRANSFERS, DEADLOCK + retry, *BALANCES), Replay(tmp_path, "")
    for text in ("\n".join(_finding_lines(finding, replay)), str(finding_section("Finding 1", finding, replay))):
        assert "postgres answers 40P01" in text
        assert "SET cents = 750" in text
