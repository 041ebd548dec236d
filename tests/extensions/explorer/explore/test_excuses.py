"""Each excuse with a correct program that needs it, and with the nearest real bug, which is still reported."""

import asyncio
import itertools
from contextlib import suppress
from pathlib import Path

import pytest

from docs.generate.excuses import rules_of
from tenfold.client.dump import Contract, Record
from tenfold.extensions.explorer.explore.excuses import allowed, failures, intended, repeats
from tenfold.extensions.explorer.gating.pacing import Shortcut
from tenfold.extensions.explorer.gating.turns import Turns
from tests.extensions.explorer.explore import programs
from tests.extensions.explorer.explore.world import Program, explore, rules


def assert_excused(rule, program, faults, **options):
    exploration = explore(program, faults, **options)
    assert exploration.verdict == "ok", [finding.summary for finding in exploration.findings] or exploration.reason
    assert rule in rules(exploration)
    assert all(entry.excuse.subject and entry.excuse.evidence for entry in exploration.excused.values())
    return exploration


def assert_reported(program, faults, **options):
    exploration = explore(program, faults, **options)
    assert exploration.findings, exploration.reason
    return exploration.findings[0]


# -- varies-without-faults ---------------------------------------------------------------------------------------------


def test_a_random_value_is_excused_but_not_a_null_in_its_place():
    assert_excused("varies-without-faults", programs.swallowed_update(False, is_random=True), "error,all-retries")
    finding = assert_reported(programs.swallowed_update(True, is_random=True), "error,all-retries")
    assert "paid of postgres:orders/a is null instead of a string" in finding.summary


@pytest.mark.parametrize(("column", "verdict"), [("order_id", "ok"), ("quantity", "differs")])
def test_a_number_from_a_sequence_is_excused_but_not_one_that_happens_to_equal_it(column, verdict):
    async def command(client):
        client.attempts = 1
        drawn = 1
        try:
            await client.insert("orders", {}, "a")
        except ConnectionError:
            drawn += 1
            await client.insert("orders", {}, "a")
        shift = 1000 * client.world.pacing.shifts_sequences
        client.attempts = 3
        await client.set("event", {"order_id": drawn + shift, "quantity": drawn}[column])

    assert explore(command, "error").verdict == verdict


# -- issued-number -----------------------------------------------------------------------------------------------------


async def draw_znode(client):
    def create(data):
        data.znodes = getattr(data, "znodes", 0) + 1
        return f"/lock/n-{data.znodes - 1:010}"

    path = await client.call("zookeeper", "create", ["/lock/n-"], [], create, shape="create ephemeral sequential")
    return int(path[-10:]) + 1


async def draw_from_redis(client):
    await client.set("lock", 1, ex="lease")
    return await client.incr("tokens")


def fenced_worker(draw, *, counts=False):
    """Each start of the worker draws a token. Its count of runs always equals that, but must not be raised twice."""

    async def worker(client):
        token = await draw(client)
        (row,) = await client.select("reports")
        fields = {"token": token, "runs": row["runs"] + counts}

        def update(data):
            data.table("reports")[0].update(fields)
            return "ok"

        await client.call("postgres", "UPDATE", ["reports"], [f"SET {fields} WHERE token < {token}"], update)

    def setup(data):
        data.rows.append(Record("postgres", "reports", "daily", {"token": 0, "runs": 0}))

    return Program(workers={"worker.1": worker}, setup=setup)


@pytest.mark.parametrize("draw", [draw_znode, draw_from_redis])
def test_a_higher_fencing_token_is_excused_but_not_a_count_that_equals_it(draw):
    assert_excused("issued-number", fenced_worker(draw), "crash")
    finding = assert_reported(fenced_worker(draw, counts=True), "crash")
    assert [difference.text for difference in finding.damage] == ["runs of postgres:reports/daily is 2 instead of 1"]


def test_a_token_that_is_lower_because_a_write_is_missing_is_not_excused():
    async def command(client):
        client.attempts = 1
        await client.update("reports", "daily", {"token": await draw_znode(client)})
        with suppress(ConnectionError):
            await client.update("reports", "daily", {"token": await draw_znode(client)})

    assert_reported(command, "error")


def test_an_old_token_that_is_stored_after_a_newer_one_is_not_excused():
    def worker(delay_s):
        async def work(client):
            await client.pause(delay_s)
            await client.update("reports", "daily", {"token": await draw_znode(client)})

        return work

    program = Program(workers={"worker.1": worker(0), "worker.2": worker(0.05)})
    assert "is 1 instead of 2" in assert_reported(program, "race").summary


# -- depends-on-order --------------------------------------------------------------------------------------------------


def seats(naive):
    def worker(name, delay_s):
        async def book(client):
            await client.pause(delay_s)
            is_free = await client.get("seat") is None
            if is_free and await client.set("seat", name, nx=not naive):
                await client.insert("tickets", {"for": name})

        return book

    return Program(workers={"worker.1": worker("ana", 0), "worker.2": worker("ben", 0.2)})


def test_another_winner_is_excused_but_not_a_second_one():
    assert_excused("depends-on-order", seats(naive=False), "race")
    assert assert_reported(seats(naive=True), "race").cause.key == "check-then-act"


def test_a_late_start_that_loses_an_update_does_not_put_that_into_the_baseline():
    def worker(delay_s):
        async def add(client):
            await client.pause(delay_s)
            value = await client.get("n") or 0
            # The pause is so long that the late starter gets its turn in the middle of it.
            await client.pause(3.5 * (client.name == "worker.2"))
            await client.set("n", value + 1)

        return add

    program = Program(workers={"worker.1": worker(0), "worker.2": worker(0.2)})
    program.command = lambda client: client.pause(5)
    assert assert_reported(program, "race").cause.key == "lost-update"


def two_tasks(is_close, *, naive=True, value=lambda client, count: count + 1):
    """Two tasks share a connection. In the runs whose number `is_close`, both read before either writes."""

    async def add(client, delay_s):
        await client.pause(delay_s)
        count = await client.get("n") or 0
        await (client.set("n", value(client, count)) if naive else client.incr("n"))

    async def command(client):
        await asyncio.gather(add(client, 0), add(client, 0 if is_close(len(program.runs)) else 0.05))

    program = Program(command, has_tasks=True)
    return program


@pytest.mark.parametrize("close_runs", [(), (1,), (2,), (1, 3), (1, 2, 4)])
def test_an_update_that_some_clean_runs_lose_is_no_harmless_variation(close_runs):
    finding = assert_reported(two_tasks(close_runs.__contains__), "race")
    assert finding.cause.key == "lost-update" and "is 1 instead of 2" in finding.summary
    assert explore(two_tasks(close_runs.__contains__, naive=False), "race").verdict == "ok"


@pytest.mark.parametrize("faults", ["race", "throttle"])
def test_an_update_that_every_clean_run_loses_is_the_finding_and_not_the_baseline(faults):
    finding = assert_reported(two_tasks(lambda _: True), faults)
    assert finding.cause.key == "lost-update" and "is 1 instead of 2" in finding.summary


def test_a_race_that_turns_cannot_prevent_rules_out_ok(monkeypatch):
    monkeypatch.setattr(Turns, "try_to_begin", lambda *_: True)
    exploration = explore(two_tasks(lambda number: number != 3), "race")
    assert exploration.verdict == "unknown"
    assert "a race without any fault" in exploration.reason and "--ignore redis:db0/n" in exploration.reason


def test_a_value_that_also_varies_without_a_race_is_excused():
    program = two_tasks((1,).__contains__, value=lambda client, _: client.world.random.random())
    assert_excused("varies-without-faults", program, "race")
    program = two_tasks(lambda _: True, value=lambda client, _: client.new_id())
    assert_excused("varies-without-faults", program, "race")


@pytest.mark.parametrize(("writers", "verdict"), [(2, "ok"), (1, "differs")])
def test_another_order_of_a_list_is_excused_only_if_several_clients_write_it(writers, verdict):
    async def append(client, values, delay_s=0.0):
        client.attempts = 1
        await client.pause(delay_s)
        while values:
            value = values.pop(0)
            try:
                await client.push("log", value)
            except ConnectionError:
                await client.pause(0.2)
                values.append(value)

    two = {"worker.1": lambda client: append(client, [1]), "worker.2": lambda client: append(client, [2], 0.1)}
    program = Program(workers=two) if writers == 2 else Program(lambda client: append(client, [1, 2]))
    assert explore(program, "error").verdict == verdict


# -- promises of services ----------------------------------------------------------------------------------------------


def test_an_identical_message_in_a_queue_is_excused_but_not_one_with_a_new_id():
    def sender(draws_again):
        async def command(client):
            client.attempts, body = 1, client.new_id()
            for _ in range(2):
                with suppress(ConnectionError):
                    return await client.send("jobs", client.new_id() if draws_again else body)

        return command

    assert_excused("at-least-once", sender(False), "lose-reply")
    assert_reported(sender(True), "lose-reply")


def optional_write(*, reads=True, charges=False, ex=True):
    async def command(client):
        with suppress(ConnectionError):
            if reads and await client.get("entry:7") is not None:
                return
        await (client.insert("payments", 5, "a") if charges else client.select("prices"))
        with suppress(ConnectionError):
            await client.set("entry:7", 5, nx=ex == "lease", ex=ex)

    return command


def test_a_missing_cache_entry_is_excused_but_not_a_stale_one():
    assert_excused("expires", optional_write(), "error,all-retries")
    assert assert_reported(programs.cache_aside(naive=True), "race").cause.key == "stale-cache-fill"


def test_a_missing_lease_is_excused():
    assert_excused("expires", optional_write(reads=False, charges=True, ex="lease"), "error,all-retries")


@pytest.mark.parametrize("reads", [False, True])
def test_a_ttl_does_not_excuse_the_loss_of_what_was_paid_for(reads):
    finding = assert_reported(optional_write(reads=reads, charges=True), "error,all-retries")
    assert "lacks entry:7" in finding.summary and "TTL" in finding.why_maybe_intended


def created_if_absent(*steps):
    """Return a program of these steps. It ignores an error at the write of its entry."""

    async def command(client):
        value = "paid"
        for step in steps:
            match step:
                case "look up":
                    assert await client.get("entry:7") is None
                case "read":
                    await client.select("prices")
                case "copy":
                    value = (await client.select("prices"))[0]["cents"]
                case "fill" | "flag" | "claim":
                    options = {"nx": True, "ex": "lease"} if step == "claim" else {"ex": True}
                    with suppress(ConnectionError):
                        await client.set("entry:7", value if step == "fill" else 1, **options)
                case "charge":
                    await client.insert("payments", 5, "a")

    def setup(data):
        data.rows.append(Record("postgres", "prices", "7", {"id": 7, "version": 1, "cents": 995}))

    return Program(command, setup=setup)


@pytest.mark.parametrize(
    "steps",
    [
        ("look up", "fill"),
        ("look up", "copy", "fill", "charge"),
        ("charge", "look up", "read", "fill"),
        ("claim", "read"),
    ],
    ids=", ".join,
)
def test_a_lost_entry_is_excused_if_it_has_a_source_or_nothing_belongs_with_it(steps):
    assert_excused("expires", created_if_absent(*steps), "error,all-retries")


@pytest.mark.parametrize(
    "steps",
    [
        ("look up", "fill", "charge"),
        ("charge", "look up", "fill"),
        ("look up", "read", "fill", "charge"),
        ("look up", "read", "flag", "charge"),
        ("copy", "look up", "fill", "charge"),
        ("claim", "charge"),
    ],
    ids=", ".join,
)
def test_a_lost_marker_is_no_cache_entry_although_it_is_created_if_absent(steps):
    assert "lacks entry:7" in assert_reported(created_if_absent(*steps), "error,all-retries").summary


def test_the_lookup_of_another_absent_marker_is_no_source():
    async def command(client):
        for user in [user for user in (7, 8, 9) if await client.get(f"plan:{user}") is None]:
            with suppress(ConnectionError):
                await client.set(f"plan:{user}", "paid", ex=True)
            await client.insert("payments", 5, f"user {user}")

    assert "lacks plan:" in assert_reported(command, "error,all-retries").summary


@pytest.mark.parametrize(("is_copy", "verdict"), [(True, "ok"), (False, "differs")])
def test_the_other_items_of_its_table_are_not_the_entry(is_copy, verdict):
    async def get_item(client, key):
        def effect(data):
            return next((row.value for row in data.rows if row.key == key), None)

        return await client.call("dynamodb", "GetItem", ["shop"], [key], effect, keys=[f"shop/id={key}"])

    async def put_item(client, key, value, contract=Contract.EXACT):
        def effect(data):
            data.rows = [
                *(row for row in data.rows if row.key != key),
                Record("dynamodb", "shop", key, value, contract),
            ]
            return "ok"

        await client.call("dynamodb", "PutItem", ["shop"], [key], effect, keys=[f"shop/id={key}"])

    async def command(client):
        await get_item(client, "entry#7")
        price = await get_item(client, "price#7")
        with suppress(ConnectionError):
            await put_item(client, "entry#7", price if is_copy else "paid", Contract.EPHEMERAL)
        await put_item(client, "payment#7", "paid")

    program = Program(command, setup=lambda data: data.rows.append(Record("dynamodb", "shop", "price#7", 995)))
    assert explore(program, "error,all-retries").verdict == verdict


def test_a_lookup_does_not_excuse_a_second_voucher_under_a_new_code():
    async def command(client):
        client.attempts = 1
        for key in (f"voucher:{client.new_id()}" for _ in range(2)):
            if await client.get(key) is None:
                with suppress(ConnectionError):
                    return await client.set(key, 50, ex=True)

    assert "another copy" in assert_reported(command, "lose-reply").summary


def test_a_ttl_does_not_excuse_a_second_charge():
    async def command(client):
        client.attempts = 1
        for _ in range(2):
            with suppress(ConnectionError):
                return await client.set(f"charge:{client.new_id()}", 50, ex=True)

    assert "another copy" in assert_reported(command, "lose-reply").summary


def test_a_record_that_has_run_out_during_a_slower_run_is_excused():
    async def command(client):
        await client.set("status", "busy", ex=True)
        if client.world.driver.trace.hits:
            del client.world.data.keys["status"]

    assert_excused("expires", command, "lose-reply")


# -- failures ----------------------------------------------------------------------------------------------------------


def test_giving_up_is_excused_but_not_if_it_breaks_the_invariant():
    def shop(keys):
        async def command(client):
            for key in keys:
                await client.set(key, 1)

        return Program(command, invariant=lambda data: "order" in data.keys or "payment" not in data.keys)

    assert_excused("gave-up", shop(["order", "payment"]), "all-retries")
    assert_reported(shop(["payment", "order"]), "all-retries")


def locked_job(*, waits=True, charges_first=False):
    """A worker whose lock lasts too long to be skipped, so that it is still locked out after its own crash."""

    async def worker(client):
        if charges_first:
            await client.incr("charged", 30)
        while not (is_held := await client.set("lock", 1, nx=True, ex=True)) and waits:
            await client.pause(0.05)
        if is_held:
            await client.set("done", 1)
        await client.pause(1000)

    return Program(
        workers={"worker": worker}, check=lambda data: "done" in data.keys and data.keys.get("charged", 30) == 30
    )


def test_work_behind_a_polled_lock_is_delayed_but_not_skipped_work_or_a_doubled_number():
    assert_excused("delayed", locked_job(), "crash,error")
    assert_reported(locked_job(), "crash", strict=True)
    assert_reported(locked_job(waits=False), "crash")
    exploration = explore(locked_job(charges_first=True), "crash")
    assert "delayed" not in rules(exploration)


def job_that_releases_its_lock(*, leaves_voucher):
    """Only a crash leaves the lock behind, so it is an extra record. So is the voucher, for which no one waits."""

    async def worker(client):
        while not await client.set("lock", 1, nx=True, ex=True):
            await client.pause(0.05)
        if leaves_voucher:
            await client.set("voucher", 1, ex=True)
        await client.set("done", 1)
        await client.delete("voucher")
        await client.delete("lock")
        await client.pause(1000)

    return Program(workers={"worker": worker}, check=lambda data: "done" in data.keys)


def test_the_lock_for_which_a_worker_waits_is_no_surplus():
    assert_excused("delayed", job_that_releases_its_lock(leaves_voucher=False), "crash")


def test_another_expiring_record_beside_an_awaited_lock_is_a_surplus():
    assert "extra record voucher" in assert_reported(job_that_releases_its_lock(leaves_voucher=True), "crash").summary


async def declare_celery(client):
    await client.call("redis", "SADD", ["_kombu.binding.celery"], [], lambda data: 1)


def celery_worker(*, is_celery=True, records_before=False, records_after=False, charges=1):
    """Return a worker that takes a task, and abandons it if a request of another task fails meanwhile."""

    async def record(client):
        await client.call("redis", "EXEC", ["unacked_index", "unacked"], [], lambda data: 1, shape="ZADD; HSET")

    async def command(client):
        client.attempts = 1
        if is_celery:
            await declare_celery(client)
        await client.call("redis", "BRPOP", ["celery", "celery??3"], [], lambda data: "task")
        if records_before:
            await record(client)
        try:
            await client.set("other", 1)
        except ConnectionError:
            client.world.data.keys["charged"] = charges
            return
        if records_after:
            await record(client)
        client.world.data.keys |= {"done": 1, "charged": 1}

    return Program(command, check=lambda data: "done" in data.keys)


def test_a_task_that_celery_loses_after_a_fault_elsewhere_is_no_finding():
    exploration = explore(celery_worker(records_after=True))
    assert (exploration.findings, rules(exploration)) == ([], {"job-dropped-by-library"})
    assert exploration.verdict == "unknown", "no other plan was judged"
    assert exploration.call_count == 3
    assert "Celery on Redis loses a task" in exploration.notes["Celery"]


@pytest.mark.parametrize(
    "worker",
    [{"records_before": True}, {}, {"records_after": True, "charges": 2}, {"records_after": True, "is_celery": False}],
)
def test_the_handover_excuses_no_recorded_task_no_doubled_counter_and_no_other_program(worker):
    assert_reported(celery_worker(**worker), None)


@pytest.mark.parametrize(
    ("is_celery", "key", "verdict"),
    [(True, "unacked", "ok"), (False, "unacked", "violation"), (True, "jobs:unacked", "violation")],
)
def test_only_celerys_own_list_of_parked_tasks_is_delayed_work(is_celery, key, verdict):
    async def worker(client):
        if is_celery:
            await declare_celery(client)
        await client.get("settings")
        if await client.move("jobs", key):
            client.world.data.keys[f"{key}_index"] = 1
            await client.set("done", 1)
            del client.world.data.keys[key], client.world.data.keys[f"{key}_index"]
        await client.pause(1000)

    def setup(data):
        data.keys["jobs"] = [1]

    program = Program(workers={"worker": worker}, setup=setup, check=lambda data: "done" in data.keys, attempts=1)
    assert explore(program, "error").verdict == verdict


@pytest.mark.parametrize(("comes_back", "verdict"), [(True, "ok"), (False, "violation")])
def test_a_check_that_came_before_a_slow_retry_is_excused_but_not_one_after_lost_work(comes_back, verdict):
    async def worker(client):
        try:
            await client.set("done", 1)
        except ConnectionError:
            await client.get("settings")
            await client.pause(2)
            if comes_back:
                await client.set("done", 1)
        await client.pause(1000)

    exploration = explore(Program(workers={"worker": worker}, check=lambda data: data.keys, attempts=1), "error")
    assert (exploration.verdict, "checked-too-early" in rules(exploration)) == (verdict, comes_back)


@pytest.mark.parametrize(("failure_count", "verdict"), [(1000, "ok"), (1, "unknown")])
def test_a_failure_is_blamed_on_a_shortcut_only_if_it_always_comes_with_it_and_never_without(failure_count, verdict):
    count = itertools.count()

    async def command(client):
        await client.set("a", 1)
        if client.world.run.plan and Shortcut.SNAPSHOT in client.world.pacing.shortcuts and next(count) < failure_count:
            await client.set("a", 2)

    exploration = explore(Program(command, check=lambda data: data.keys["a"] == 1), "lose-reply")
    assert (exploration.verdict, "caused-by-shortcut" in rules(exploration)) == (verdict, verdict == "ok")


@pytest.mark.parametrize(("runs", "verdict"), [({0}, "ok"), ({0, 2}, "differs")])
def test_a_difference_that_comes_once_is_excused_but_not_one_that_comes_again(runs, verdict):
    count = itertools.count()

    async def command(client):
        await client.set("a", 2 if client.world.run.plan and next(count) in runs else 1)

    exploration = explore(command, "lose-reply")
    assert (exploration.verdict, "difference-not-repeated" in rules(exploration)) == (verdict, verdict == "ok")


@pytest.mark.parametrize(("is_celery", "verdict"), [(True, "ok"), (False, "differs")])
def test_the_state_of_a_job_queue_is_excused_but_not_a_key_that_is_only_named_like_it(is_celery, verdict):
    async def command(client):
        if is_celery:
            await declare_celery(client)
        await client.incr("celery-task-meta-1")

    exploration = explore(command, "lose-reply")
    assert (exploration.verdict, "job-queue-state" in rules(exploration)) == (verdict, is_celery)


def counts_in_a_window(*, keeps_ttl=True, also_counts=False):
    """Two tasks count in a key with a short TTL. Like Memcached's `incr`, this one starts no counter if `keeps_ttl`."""

    def increment(data):
        if keeps_ttl and "hits" not in data.keys:
            return None
        if "hits" not in data.keys:
            data.expiring.discard("hits")
        data.keys["hits"] = data.keys.get("hits", 0) + 1
        return data.keys["hits"]

    async def count(client, delay_s):
        await client.pause(delay_s)
        if not keeps_ttl and await client.set("hits", 1, nx=True, ex="lease"):
            return
        while not (hits := await client.call("redis", "INCRBY", ["hits"], [1], increment)):
            if await client.set("hits", 1, nx=True, ex="lease"):
                return
        if also_counts:
            await client.set("total", hits)

    async def command(client):
        await asyncio.gather(count(client, 0), count(client, 0.4))

    return Program(command, has_tasks=True, check=lambda data: data.keys.get("hits") == 2)


def test_a_counter_may_begin_again_after_a_stall_but_not_without_its_ttl_or_with_other_damage():
    assert_excused("counter-expired", counts_in_a_window(), "stall,race")
    assert_reported(counts_in_a_window(), "stall", strict=True)
    assert_reported(counts_in_a_window(keeps_ttl=False), "stall")
    assert_reported(counts_in_a_window(also_counts=True), "stall")


# -- differences that may be intended ----------------------------------------------------------------------------------


def test_a_complete_compensation_may_be_intended_but_not_one_that_forgets_a_step():
    faults = programs.PAIRS[programs.saga]
    assert "may be intended" in assert_excused("compensated", programs.saga(naive=False), faults).reason
    for program, forgotten in ((programs.saga(True), "POST /charges"), (programs.saga(False, releases=False), "SET")):
        finding = assert_reported(program, faults)
        assert (finding.cause.key, finding.harm.startswith(forgotten)) == ("forgotten-compensation", True)


@pytest.mark.parametrize("mistake", ["refunds twice", "stops", "confirms anyway"])
def test_a_handler_that_does_more_harm_is_no_compensation(mistake):
    async def command(client):
        for order in ("ana", "ben"):
            await client.set(f"stock:{order == 'ben':d}", "reserved")
            try:
                await client.insert("charges", 30, order)
            except ConnectionError:
                await client.delete(f"stock:{order == 'ben':d}")
                await client.update("charges", order, {"state": "void"})
                if mistake == "refunds twice":
                    await client.incr("refunded", 30)
                state = (
                    {"state": "confirmed", "charge": "unknown"} if mistake == "confirms anyway" else {"state": "off"}
                )
                await client.update("orders", order, state)
                if mistake == "stops":
                    return
            else:
                await client.update("orders", order, {"state": "confirmed"})

    findings = explore(command, "error,lose-reply,all-retries").findings
    resource = "refunded" if mistake == "refunds twice" else "charges"
    assert resource in {finding.plan[-1].point.shape.resource for finding in findings}


def test_with_strict_such_a_difference_is_a_finding_that_does_not_end_the_search():
    program = programs.saga(naive=False)
    program.attempts = 1
    exploration = explore(program, "error:payments,lose-reply:payments", strict=True, fail_fast=True)
    assert (exploration.verdict, exploration.is_complete) == ("differs", True)
    assert all(finding.why_maybe_intended for finding in exploration.findings)


def uploader(service, *, lists=False, is_referenced=True):
    async def worker(client):
        if await client.get("manifest") is None:
            key = f"data/{client.new_id()}"
            await client.write(service, "PutObject", "lake", "content", key)
            await client.set("manifest", key if is_referenced else "written")
        if lists:
            await client.call(service, "ListObjectsV2", ["lake"], [], lambda data: data.table("lake"))

    return Program(workers={"worker": worker})


def test_an_object_that_nothing_refers_to_may_be_intended():
    assert_excused("orphan-object", uploader("s3"), "crash")


@pytest.mark.parametrize(
    "program", [uploader("postgres"), uploader("s3", lists=True), uploader("s3", is_referenced=False)]
)
def test_a_row_is_no_orphan_and_nor_is_an_object_that_is_found_by_listing(program):
    assert_reported(program, "crash")


def relay(*, keeps_id=True):
    async def worker(client):
        if event := await client.get("outbox"):
            await client.write("kafka", "Produce", "events", {"id": event if keeps_id else client.new_id()})
            await client.delete("outbox")

    numbers = itertools.count(10**9)
    return Program(workers={"worker": worker}, setup=lambda data: data.keys.update(outbox=f"e{next(numbers)}"))


def test_a_message_that_a_relay_sends_again_may_be_intended_but_not_under_a_new_id_or_from_the_producer():
    assert_excused("resent-message", relay(), "crash")
    assert_reported(relay(keeps_id=False), "crash")
    assert_reported(relay(), "lose-reply")


def audited(*, says_so):
    async def worker(client):
        while True:
            if (job := await client.receive("payouts")) is not None:
                is_first = await client.set("paid", job, nx=True)
                await client.insert("audit", {"outcome": "paid" if is_first or not says_so else "repeated"})
                await client.acknowledge("payouts", job)
            await client.pause(0.1)

    return Program(lambda client: client.send("payouts", 1), {"worker": worker})


def test_a_record_that_tells_of_a_refused_repetition_may_be_intended_and_an_equal_one_is_a_doubtful_finding():
    assert_excused("record-of-attempt", audited(says_so=True), "lose-reply:command")
    exploration = explore(audited(says_so=False), "lose-reply:command,error", fail_fast=True)
    (finding,) = exploration.findings
    assert "--ignore postgres:audit" in finding.reservations[0]
    assert exploration.is_complete
    assert not assert_reported(programs.consumer(naive=True), "crash").why_maybe_intended


def numbered(*, key="user:{}", content=lambda number: 2, step=1):
    async def command(client):
        for name in ("ana", "ben"):
            number = await client.incr("counter", step)
            await client.set(key.format(number, name), {"name": name, "rank": content(number)})
            await client.set(f"by-name:{name}", number)

    return command


def test_a_gap_in_the_ids_from_a_counter_may_be_intended():
    assert_excused("skipped-id", numbered(), "lose-reply")


@pytest.mark.parametrize("mistake", [{"key": "user:{1}"}, {"content": lambda number: 100 * number}, {"step": 50}])
def test_a_counter_that_names_no_key_or_changes_other_data_or_adds_an_amount_hands_out_no_ids(mistake):
    assert assert_reported(numbered(**mistake), "lose-reply").cause.key == "non-idempotent-retry"


def test_every_rule_has_its_own_name_and_a_test_in_this_file():
    names = [rule.name for module in (allowed, intended, failures, repeats) for rule in rules_of(module)]
    assert len(set(names)) == len(names)
    source = Path(__file__).read_text()
    assert [name for name in names if f'"{name}"' not in source] == []
