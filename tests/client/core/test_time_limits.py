"""Which requests share a call's deadline, and how retries end."""

import asyncio

import pytest

from tenfold.cluster.errors import Code, TenfoldError
from tests.client.virtual_time import advance_time
from tests.refused import refused


async def test_a_limit_covers_subtasks_but_not_background_work_users_code_or_later_timers(client):
    context, limits = client._context, {}

    def note(name):
        limits[name] = round(context.deadline(None) - context.clock.monotonic())

    async def note_in_task(name):
        note(name)

    with context.within(3):
        await advance_time(1)
        await asyncio.gather(note_in_task("subtask"), context.tasks(note_in_task("background"), "test"))
        await context.tasks.call_user(note, "user")
        asyncio.get_running_loop().call_later(1, note, "timer")
    with context.each_request_within(30):
        await advance_time(2)
        note("each")
    assert limits == {"subtask": 2, "background": 10, "user": 10, "timer": 10, "each": 30}


@pytest.mark.parametrize("last", [Code.NOT_LEADER, Code.INVALID_ARGUMENT])
async def test_no_later_failure_makes_an_unknown_outcome_definite(client, last):
    deadline = client._context.deadline(1)
    retries = client._context.retries(deadline)
    await retries.after(TenfoldError(Code.UNKNOWN_OUTCOME))
    with refused(Code.UNKNOWN_OUTCOME):
        while client._context.clock.monotonic() <= deadline:
            await retries.after(TenfoldError(last))
