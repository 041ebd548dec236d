"""The cause of a finding, the process at fault and the record that is named."""

import pytest

from tenfold.client.dump import Record
from tests.extensions.explorer.explore import programs
from tests.extensions.explorer.explore.world import Program, explore


@pytest.mark.parametrize(
    ("pair", "cause"),
    [
        (programs.credit, "non-idempotent-retry"),
        (programs.swallowed_update, "ignored-error"),
        (programs.reliable_queue, "early-acknowledgement"),
        (programs.counter, "lost-update"),
        (programs.cache_aside, "stale-cache-fill"),
        (programs.saga, "forgotten-compensation"),
        (programs.consumer, "non-idempotent-consumer"),
    ],
)
def test_each_naive_program_has_one_finding_with_its_cause(pair, cause):
    (finding,) = explore(pair(naive=True), programs.PAIRS[pair]).findings
    assert finding.cause.key == cause
    assert finding.story


def test_a_story_tells_who_does_what():
    (finding,) = explore(programs.cache_aside(naive=True), "race").findings
    assert finding.headline == "Stale cache fill in the command: redis:db0/orders is 30 instead of 31."
    assert finding.story == [
        "The command reads with GET orders and finds nothing.",
        "The command reads with SELECT stock instead.",
        "Another task of the command sends UPDATE stock.",
        "Another task of the command sends SET orders to update the cache.",
        "The command sends SET orders with the old value.",
    ]


def test_a_message_that_is_sent_twice_is_blamed_on_its_consumer():
    program = programs.consumer(naive=True)
    program.setup, program.attempts, program.command = None, 3, lambda client: client.send("orders", 1)
    (finding,) = explore(program, "lose-reply:command").findings
    assert (finding.cause.key, finding.process) == ("non-idempotent-consumer", "worker")
    assert finding.plan[0].point.shape.process == "command"


def test_a_dual_write_gets_the_remedy_of_an_outbox():
    async def worker(client):
        if not await client.select("orders"):
            await client.insert("orders", {}, "a")
            await client.write("kafka", "Produce", "events", "placed")

    (finding,) = explore(Program(workers={"worker": worker}), "crash").findings
    assert (finding.cause.key, "outbox" in finding.remedy) == ("dual-write", True)


def test_paging_by_offset_names_the_write_that_moves_the_rows():
    async def mailer(client):
        for offset in range(3):
            page = (await client.select("people", "SELECT name FROM people LIMIT ? OFFSET ?"))[offset : offset + 1]
            for name in page:
                await client.insert("mails", name)

    async def leaver(client):
        await client.pause(0.2)
        await client.call("postgres", "DELETE", ["people"], [], lambda data: data.rows.pop(0).key)

    def setup(data):
        data.rows += [Record("postgres", "people", name, name) for name in ("ana", "ben", "cleo")]

    (finding,) = explore(Program(workers={"mailer": mailer, "leaver": leaver}, setup=setup), "race").findings
    assert (finding.cause.key, finding.process) == ("paging-by-offset", "mailer")
    assert finding.story[1] == "Leaver sends DELETE people, which moves the later rows."
    assert 'lacks "ben"' in finding.headline


@pytest.mark.parametrize(("starts", "is_paging"), [((0, 1), True), ((0, 0), False)])
def test_the_same_range_of_a_list_once_more_is_no_next_page(starts, is_paging):
    async def reader(client):
        first, second = [
            await client.call("redis", "LRANGE", ["jobs"], [start, start], lambda data: data.rows) for start in starts
        ]
        if first != second:
            await client.insert("errors", "a job was skipped")

    async def writer(client):
        await client.pause(0.2)
        await client.call("redis", "LPOP", ["jobs"], [], lambda data: data.rows.pop(0).key)

    def setup(data):
        data.rows += [Record("redis", "db0", name, name) for name in ("mail", "bill", "ship")]

    (finding,) = explore(Program(workers={"reader": reader, "writer": writer}, setup=setup), "race").findings
    assert (finding.cause.key == "paging-by-offset") == is_paging


def test_a_retry_that_is_refused_because_of_its_first_attempt():
    async def command(client):
        if await client.set("claim", 1, nx=True):
            await client.set("done", 1)

    (finding,) = explore(command, "lose-reply").findings
    assert finding.cause.key == "retry-refused"


def test_a_retried_pop_of_the_only_job_is_known_although_the_data_is_as_usual():
    def pop(data):
        return data.keys["jobs"].pop() if data.keys["jobs"] else None

    async def command(client):
        client.world.data.job = await client.call("redis", "BLPOP", ["jobs"], [], pop, may_block=True)

    program = Program(command, setup=lambda data: data.keys.update(jobs=["mail"]), check=lambda data: data.job)
    (finding,) = explore(program, "lose-reply").findings
    assert finding.cause.key == "early-acknowledgement"
    assert finding.story[1] == "The command goes on, but the entry that was in the lost reply is gone."


def test_a_retry_within_a_consumers_loop_is_no_redelivery():
    async def command(client):
        while job := await client.move("jobs", "taken"):
            await client.push("done", job)

    program = Program(command, setup=lambda data: data.keys.update(jobs=["mail", "bill"]))
    findings = explore(program, "lose-reply").findings
    assert [each.cause.key for each in findings if each.plan[0].point.shape.operation == "RPUSH"] == [
        "non-idempotent-retry"
    ]


def test_a_failure_that_fits_no_pattern_says_so():
    async def command(client):
        await client.set("a", 1)
        client.world.data.keys["a"] += len(client.world.run.plan)

    (finding,) = explore(command, "error").findings
    assert (finding.cause.key, finding.story[-1]) == ("unknown", "The command sends SET a 1 (OK).")
    assert finding.headline.startswith("Unknown cause in the command")


def test_a_hold_of_an_upload_is_blamed_on_the_blind_write_that_follows_it():
    def worker(name, delay_s):
        async def ingest(client):
            await client.pause(delay_s)
            files = await client.get("manifest")
            await client.write("s3", "PutObject", f"lake/{name}", "content", name)
            await client.set("manifest", sorted([*files, name]))

        return ingest

    workers = {"worker.1": worker("file-1", 0), "worker.2": worker("file-2", 0.2)}
    program = Program(workers=workers, setup=lambda data: data.keys.update(manifest=["old"]))
    (finding,) = explore(program, "race:s3").findings
    assert (finding.cause.key, finding.diagnosis.culprit.message.operation) == ("lost-update", "SET")


def test_a_wrong_value_from_an_error_handler_is_not_called_a_retry():
    async def command(client):
        for number in range(2):
            await client.set(f"debit:{number}", 30)
            try:
                await client.set(f"ticket:{number}", "ok")
            except ConnectionError:
                await client.set(f"debit:{number}", 3000)

    findings = explore(Program(command, attempts=1), "error").findings
    assert findings and "non-idempotent-retry" not in {finding.cause.key for finding in findings}


def test_a_retry_that_overwrites_another_clients_write_is_a_lost_update():
    async def add(client, delay_s):
        await client.pause(delay_s)
        await client.set("n", (await client.get("n") or 0) + 1)

    workers = {"worker.1": lambda client: add(client, 0), "worker.2": lambda client: add(client, 0.005)}
    (finding,) = explore(Program(workers=workers), "lose-reply").findings
    assert finding.cause.key == "lost-update"
    assert finding.story[-1].endswith("sends SET n again, which overwrites that change.")
