"""A job that the application schedules for later is its data, although it lies in the keys of a job queue."""

from contextlib import suppress

import pytest

from tests.extensions.explorer.explore.world import Program, explore, rules

BULLMQ_KEYS = [f"bull:mail:{key}" for key in ("marker", "meta", "delayed", "events")]
DUE = 4e9


async def schedule_in_bullmq(client, job_id, name="remind", *, has_run=False):
    def effect(data):
        data.keys[f"bull:mail:{job_id}"] = {"name": name} | ({"processedOn": "1"} if has_run else {})
        data.keys.setdefault("bull:mail:delayed", {})[job_id] = DUE
        return job_id

    await client.call("redis", "EVALSHA", BULLMQ_KEYS, [name], effect)


async def schedule_in_rq(client, job_id, name="remind", *, has_run=False):
    def effect(data):
        data.keys[f"rq:job:{job_id}"] = {"description": f"{name}('{job_id}')", "started_at": "1" if has_run else ""}
        data.keys.setdefault("rq:scheduled:mail", {})[job_id] = DUE
        data.keys["rq:scheduler-lock:mail"] = "worker"
        return job_id

    await client.call("redis", "EXEC", ["rq:queues", f"rq:job:{job_id}", "rq:scheduled:mail"], [name], effect)


for_each_library = pytest.mark.parametrize("schedule", [schedule_in_bullmq, schedule_in_rq])


@for_each_library
@pytest.mark.parametrize(("keeps_id", "verdict"), [(True, "ok"), (False, "differs")])
def test_a_retry_must_not_schedule_a_second_job(schedule, keeps_id, verdict):
    async def command(client):
        job_id = client.new_id()
        try:
            await schedule(client, job_id)
        except ConnectionError:
            await schedule(client, job_id if keeps_id else client.new_id())

    assert explore(Program(command, attempts=1), "lose-reply").verdict == verdict


@for_each_library
def test_a_job_that_was_never_scheduled_is_missed(schedule):
    async def command(client):
        with suppress(ConnectionError):
            await schedule(client, client.new_id())

    assert explore(Program(command, attempts=1), "error").verdict == "differs"


@for_each_library
@pytest.mark.parametrize("further_job", [{"has_run": True}, {"name": "repair"}], ids=["retry", "error handler"])
def test_a_further_job_that_is_no_copy_stays_the_state_of_the_library(schedule, further_job):
    async def command(client):
        await schedule(client, client.new_id())
        try:
            await client.get("setting")
        except ConnectionError:
            await schedule(client, client.new_id(), **further_job)

    exploration = explore(Program(command, {"worker": lambda client: client.pause(1000)}, attempts=1), "error")
    assert exploration.verdict == "ok" and "job-queue-state" in rules(exploration)


@for_each_library
def test_a_job_that_has_come_due_in_a_slower_run_is_not_missed(schedule):
    async def command(client):
        await schedule(client, "a")
        if client.world.driver.trace.hits:
            keys = client.world.data.keys
            del keys[next(key for key in keys if key.endswith(("delayed", "scheduled:mail")))]

    assert explore(command, "error").verdict == "ok"


@for_each_library
@pytest.mark.parametrize(("retries", "verdict"), [(True, "ok"), (False, "violation")])
def test_a_retry_is_delayed_work_also_beside_a_job_that_is_always_scheduled(schedule, retries, verdict):
    async def worker(client):
        with suppress(ConnectionError):
            await schedule(client, "periodic", has_run=True)
        try:
            await client.set("done", 1)
        except ConnectionError:
            client.attempts = 3
            if retries:
                await schedule(client, "failed", has_run=True)
        await client.pause(1000)

    program = Program(workers={"worker": worker}, check=lambda data: "done" in data.keys, attempts=1)
    exploration = explore(program, "error")
    assert (exploration.verdict, "delayed" in rules(exploration)) == (verdict, retries)
