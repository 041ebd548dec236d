"""A write that was applied twice is a finding however the command ends, and an honest error is none."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from tenfold.client.dump import Record
from tests.extensions.explorer.explore.world import Program, explore, rules

FAULTS = "lose-reply,error,all-retries"


def exit_unless(condition):
    """End the command with an error, as a test runner does after a failed assertion."""
    if not condition:
        raise ConnectionError


def harm_of(program, faults=FAULTS, **options):
    exploration = explore(program, faults, **options)
    assert exploration.verdict == "differs", exploration.reason
    assert "the command exited with code 1" in exploration.findings[0].summary
    return exploration.findings[0].damage[0].text


def assert_gives_up_honestly(program, faults=FAULTS):
    exploration = explore(program, faults)
    assert (exploration.findings, "gave-up" in rules(exploration)) == ([], True)


def deposits(*amounts, cleans_up=False, is_idempotent=False):
    async def command(client):
        total = 0
        try:
            for amount in amounts:
                total += amount
                await (client.set("balance", total) if is_idempotent else client.incr("balance", amount))
                exit_unless(await client.get("balance") == total)
        finally:
            if cleans_up:
                await client.delete("balance")

    return command


def test_a_doubled_write_is_found_in_the_data_of_a_failed_command():
    assert harm_of(deposits(100)) == "redis:db0/balance is 200 instead of 100"


@pytest.mark.parametrize("program", [deposits(100, 500), deposits(100, cleans_up=True)], ids=["stops", "cleans up"])
def test_a_surplus_is_found_in_an_answer_if_the_final_data_does_not_show_it(program):
    assert harm_of(program) == "GET balance returns 200 instead of 100"


def test_a_surplus_is_found_under_a_key_that_is_new_in_each_run():
    async def command(client):
        key = f"balance:{client.world.random.randrange(10**6)}"
        for amount, total in ((100, 100), (500, 600)):
            await client.incr(key, amount)
            if await client.get(key) != total:
                await client.delete(key)
                raise ConnectionError

    assert harm_of(command).endswith("returns 200 instead of 100")


def test_a_surplus_is_found_in_the_answer_to_the_write_itself():
    async def command(client):
        exit_unless(await client.incr("balance", 100) == 100)
        await client.incr("balance", 500)

    assert harm_of(command) == "INCRBY balance returns 200 instead of 100"


def test_a_surplus_is_found_in_a_number_that_the_command_itself_has_set_up():
    async def command(client):
        await client.set("stock", 10)
        await client.incr("stock", -1)
        exit_unless(client.world.data.keys["stock"] == 9)

    assert harm_of(command) == "redis:db0/stock is 8 instead of 9"


def test_a_skipped_check_does_not_hide_a_surplus():
    assert harm_of(Program(deposits(100), check=lambda data: data.keys["balance"] == 100))


def test_a_retry_under_a_new_id_is_a_repeated_write():
    async def command(client):
        client.attempts = 1
        for _ in range(2):
            with suppress(ConnectionError):
                await client.insert("payments", {"cents": 30}, client.new_id())
                break
        exit_unless(len(await client.select("payments")) == 1)
        await client.set("done", 1)

    assert "another copy under a new key" in harm_of(command, "lose-reply")


def test_an_earlier_step_that_is_retried_with_the_failed_one_is_a_repeated_write():
    async def command(client):
        client.attempts = 1
        for _ in range(2):
            with suppress(ConnectionError):
                await client.incr("charged", 30)
                await client.set("order", "paid")
                break
        exit_unless(await client.get("charged") == 30)

    assert harm_of(command, "error") == "redis:db0/charged is 60 instead of 30"


def test_an_idempotent_write_leaves_no_surplus():
    assert_gives_up_honestly(deposits(100, 500, is_idempotent=True))


def test_a_command_that_does_not_retry_leaves_no_surplus():
    assert_gives_up_honestly(Program(deposits(100, 500), attempts=1))


def test_a_stage_of_the_work_is_no_surplus_although_its_write_was_repeated():
    async def command(client):
        await client.set("progress", 10)
        await client.set("draft", "text")
        exit_unless(not client.world.driver.trace.hits)  # It stops after any error, even one that a retry has overcome.
        await client.set("progress", 3)
        await client.delete("draft")

    assert_gives_up_honestly(command)


def test_attempts_that_a_command_logs_before_it_gives_up_are_no_surplus():
    async def command(client):
        client.attempts = 1
        for _ in range(2):
            await client.push("log", "attempt")
            with suppress(ConnectionError):
                await client.set("order", "paid")
                del client.world.data.keys["log"][1:]  # After a success, it keeps only one entry.
                return
        raise ConnectionError

    exploration = explore(command, "error,all-retries")
    assert exploration.findings == []
    assert any(fault.point.shape.resource == "order" for plan in exploration.gave_up for fault in plan)


def test_the_next_round_of_a_loop_that_reports_errors_at_the_end_is_no_surplus():
    async def command(client):
        client.attempts, has_failed = 1, False
        for _ in range(3):
            try:
                await client.incr("sent")
                await client.get("sent")
            except ConnectionError:
                has_failed = True
        exit_unless(not has_failed)

    assert_gives_up_honestly(command)


def test_a_record_that_is_recreated_under_the_next_id_is_no_surplus():
    async def command(client):
        client.attempts = 1
        for number in (1, 2):
            await client.call("postgres", "DELETE", ["drafts"], [], lambda data: data.rows.clear() or "ok")
            await client.call("postgres", "INSERT", ["drafts"], [], partial(insert_draft, number))
            with suppress(ConnectionError):
                await client.set("saved", 1)
                break
        exit_unless(number == 1)

    def insert_draft(number, data):
        data.rows.append(Record("postgres", "drafts", str(number), "text"))
        return "ok"

    assert_gives_up_honestly(command, "error")


def test_a_copy_that_a_queue_may_make_by_itself_stays_excused():
    async def command(client):
        await client.send("jobs", 1)
        exit_unless(not client.world.driver.trace.hits)

    assert_gives_up_honestly(command)


def two_tasks(work, is_right):
    """Return a test that starts `work` twice, far enough apart for a clean run, and then asserts on the data."""

    async def task(client, name, delay_s):
        await client.pause(delay_s)
        await work(client, name)

    async def command(client):
        await asyncio.gather(task(client, "ana", 0), task(client, "ben", 0.05))
        exit_unless(is_right(client.world.data))
        await client.set("next test", 1)

    return Program(command, has_tasks=True)


async def add_one(client, _name):
    await client.set("n", (await client.get("n") or 0) + 1)


async def book_seat(client, name):
    if not await client.select("tickets"):
        await client.insert("tickets", {"for": name})


@pytest.mark.parametrize(
    ("program", "cause"),
    [
        (two_tasks(add_one, lambda data: data.keys["n"] == 2), "lost-update"),
        (two_tasks(book_seat, lambda data: len(data.table("tickets")) == 1), "check-then-act"),
    ],
    ids=["lost update", "double booking"],
)
def test_a_race_is_a_finding_although_an_assertion_has_caught_it(program, cause):
    (finding,) = explore(program, "race").findings
    assert finding.cause.key == cause and "next test" not in str(finding.damage)


def test_a_command_that_notices_a_conflict_and_stops_has_given_up():
    async def add_unless_changed(client, _name):
        old = await client.get("n")

        def effect(data):
            if data.keys.get("n") == old:
                data.keys["n"] = (old or 0) + 1
                return "OK"

        await client.call("redis", "EXEC", ["n"], [old], effect)

    assert_gives_up_honestly(two_tasks(add_unless_changed, lambda data: data.keys["n"] == 2), "race")


def test_a_race_after_which_a_record_lacks_its_later_writes_is_not_judged_by_that_record():
    async def command(client):
        async def set_later(value, delay_s):
            await client.pause(delay_s)
            await client.get("step")
            await client.set("step", value)

        await asyncio.gather(set_later(1, 0), set_later(1, 0.05))
        exit_unless(not client.world.driver.trace.hits)  # as after a timeout of its own
        await client.set("step", 2)

    assert_gives_up_honestly(Program(command, has_tasks=True), "race")


@pytest.mark.parametrize(("attempts", "has_note"), [(2, True), (1, False)])
def test_a_command_that_fails_although_no_injected_error_has_reached_it_gets_a_note(attempts, has_note):
    async def command(client):
        exit_unless(await client.set("name", "ana", nx=True))

    exploration = explore(Program(command, attempts=attempts), "lose-reply")
    assert any("although no injected error reached it" in text for text in exploration.notes.values()) == has_note
