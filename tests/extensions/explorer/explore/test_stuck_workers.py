"""A consumer that fails in a loop is not taken for idle, and one that recovers or only polls is not taken for stuck."""

import itertools
from contextlib import suppress

import pytest

from tests.extensions.explorer.explore.world import Program, ServiceError, explore


async def insert_unique(client, job):
    def effect(data):
        if f"done:{job}" in data.keys:
            raise ServiceError("23505", f"duplicate key in row {next(client.world.ids)}")
        data.keys[f"done:{job}"] = 1
        return "1 row"

    await client.call("postgres", "INSERT", ["done"], [job], effect)


async def peek(client):
    return await client.call("redis", "LRANGE", ["jobs"], [], lambda data: data.keys.get("jobs") or None)


async def pop(client):
    return await client.call(
        "redis", "LPOP", ["jobs"], [], lambda data: (data.keys["jobs"] or [None]).pop(0), may_block=True
    )


def exploration_of(worker, faults="crash", *, setup=None):
    """Explore a worker with one job. The check passes once the job is done, however the worker goes on."""

    def add_job(data):
        data.keys["jobs"] = [7]

    return explore(Program(workers={"worker": worker}, setup=setup or add_job, check=lambda data: True), faults)


def peeking_worker(sleep_s=0.1, failures_max=None):
    """It removes a job only after its insertion, which fails for a job that was done just before a crash."""

    async def worker(client):
        failures = itertools.count(1)
        while True:
            if jobs := await peek(client):
                try:
                    await insert_unique(client, jobs[0])
                    await client.delete("jobs")
                except ServiceError:
                    if next(failures) == failures_max:
                        await client.delete("jobs")
            await client.pause(sleep_s)

    return worker


def notes_of(exploration):
    return " ".join(exploration.notes.values())


@pytest.mark.parametrize("sleep_s", [0.1, 2])
def test_a_consumer_that_keeps_failing_at_one_job_is_a_violation(sleep_s):
    exploration = exploration_of(peeking_worker(sleep_s))
    (finding,) = exploration.findings
    assert not exploration.notes
    assert finding.evidence.run.violation.reason == (
        "worker is stuck in a loop: for 10 s it kept getting the error 23505 for INSERT done"
    )


@pytest.mark.parametrize(("sleep_s", "failures_max"), [(0.1, 1), (0.2, 25), (2, 4)])
def test_a_consumer_that_drops_the_job_after_some_failures_is_ok(sleep_s, failures_max):
    exploration = exploration_of(peeking_worker(sleep_s, failures_max))
    assert (exploration.verdict, notes_of(exploration)) == ("ok", "")


@pytest.mark.parametrize("sleep_s", [5, 60])
def test_a_consumer_that_sleeps_for_long_after_each_failure_gets_a_note(sleep_s):
    async def worker(client):
        while True:
            try:
                if jobs := await peek(client):
                    await insert_unique(client, jobs[0])
                    await client.delete("jobs")
                await client.pause(0.1)
            except ServiceError:
                await client.pause(sleep_s)

    assert "worker got the error 23505 for INSERT done, and sent nothing more" in notes_of(exploration_of(worker))


def test_a_consumer_that_takes_a_duplicate_for_done_and_waits_for_more_gets_no_note():
    async def worker(client):
        client.attempts = 2
        while True:
            if job := await client.move("jobs", "taken"):
                with suppress(ServiceError):
                    await insert_unique(client, job)
            await client.pause(0.1)

    exploration = exploration_of(worker, "lose-reply")
    assert (exploration.verdict, notes_of(exploration)) == ("ok", "")


def test_a_consumer_that_keeps_putting_its_job_back_is_a_violation():
    async def worker(client):
        while True:
            if job := await pop(client):
                if await client.get("broken"):
                    await client.push("jobs", job)
                else:
                    try:
                        await client.set("done", job)
                    except ConnectionError:
                        await client.set("broken", 1)
                        await client.push("jobs", job)
            await client.pause(0.2)

    (finding,) = exploration_of(worker, "all-retries").findings
    assert "kept receiving the same work with LPOP jobs" in finding.evidence.run.violation.reason


@pytest.mark.parametrize("sleep_s", [0.1, 1])
def test_a_consumer_that_fails_without_an_error_of_a_service_gets_a_note(sleep_s):
    async def worker(client):
        while True:
            if (jobs := await peek(client)) and await client.set(f"done:{jobs[0]}", 1, nx=True):
                await client.delete("jobs")
            await client.pause(sleep_s)

    notes = notes_of(exploration_of(worker, "lose-reply"))
    assert "worker kept sending LRANGE jobs, with the same answer each time, until the run ended" in notes


def test_a_message_that_fails_and_is_left_to_its_timeout_gets_a_note():
    async def worker(client):
        while True:
            if job := await client.receive("jobs"):
                try:
                    await insert_unique(client, job)
                    await client.acknowledge("jobs", job)
                except ServiceError:
                    pass
            await client.pause(0.1)

    exploration = exploration_of(worker, setup=lambda data: data.enqueue("jobs", 7))
    assert "worker got the error 23505 for INSERT done, and wrote nothing more" in notes_of(exploration)


def test_a_loop_that_fails_without_any_fault_gets_a_note_and_blames_no_fault():
    async def worker(client):
        await client.set("started", 1)
        await peeking_worker()(client)

    exploration = exploration_of(worker, "error", setup=lambda data: data.keys.update({"jobs": [7], "done:7": 1}))
    assert not exploration.findings
    assert "even without a fault, worker kept getting the error 23505 for INSERT done" in notes_of(exploration)


@pytest.mark.parametrize(("ignores_error", "verdict"), [(False, "ok"), (True, "violation")])
def test_a_worker_that_lacks_its_table_is_stuck_only_if_the_command_has_claimed_success(ignores_error, verdict):
    def read_table(data):
        if "table" not in data.keys:
            raise ServiceError("42P01")

    async def worker(client):
        while True:
            await client.pause(0.2)
            with suppress(ServiceError):
                await client.call("postgres", "SELECT", ["jobs"], [], read_table)

    async def command(client):
        try:
            await client.set("table", 1)
        except ConnectionError:
            if not ignores_error:
                raise

    program = Program(command, {"worker": worker}, check=lambda data: True, invariant=lambda data: True, attempts=1)
    assert explore(program, "error:command").verdict == verdict


def test_a_worker_that_polls_a_setting_is_neither_stuck_nor_waited_for():
    async def worker(client):
        await client.set("setting", 1)
        while True:
            await client.get("setting")
            await client.pause(0.5)

    exploration = exploration_of(worker, "lose-reply")
    assert (exploration.verdict, notes_of(exploration)) == ("ok", "")
