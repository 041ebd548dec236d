"""An eager task behaves like any other, except that its first step runs at once."""

import asyncio
from contextvars import ContextVar

import pytest

from tenfold.cluster.eager import start_task

VARIABLE = ContextVar("variable", default="outer")


def start(work):
    return start_task(work, asyncio.get_running_loop())


async def test_the_first_step_runs_at_once_as_the_new_task_and_in_its_context():
    seen = []

    async def work():
        seen.append(asyncio.current_task())
        token = VARIABLE.set("inner")
        await asyncio.sleep(0)
        seen.append(VARIABLE.get())
        VARIABLE.reset(token)  # This fails in any other context.
        return 7

    outer = asyncio.current_task()
    task = start(work())
    assert seen == [task]
    assert (asyncio.current_task(), VARIABLE.get()) == (outer, "outer")
    assert await task == 7
    assert seen == [task, "inner"]


async def test_a_result_or_an_error_of_the_first_step_belongs_to_the_task():
    async def divide(divisor):
        return 6 // divisor

    result, failure = start(divide(2)), start(divide(0))
    result.cancel()  # It is too late for that.
    assert await result == 3
    with pytest.raises(ZeroDivisionError):
        await failure


@pytest.mark.parametrize("is_resolved_first", [False, True])
async def test_several_tasks_can_wait_for_one_future(is_resolved_first):
    future = asyncio.get_running_loop().create_future()

    async def wait():
        return await future

    tasks = [asyncio.create_task(wait()), start(wait()), start(wait())]
    if not is_resolved_first:
        await asyncio.sleep(0)
    future.set_result(1)
    assert await asyncio.gather(*tasks) == [1, 1, 1]


async def test_an_immediate_cancellation_reaches_the_coroutine_and_what_it_awaits():
    future = asyncio.get_running_loop().create_future()

    async def wait():
        try:
            await future
        except asyncio.CancelledError:
            return "cancelled"

    task = start(wait())
    task.cancel()
    assert await task == "cancelled"
    assert future.cancelled()


async def test_a_timeout_of_the_first_step_ends_the_new_task_and_not_its_creator():
    async def wait():
        async with asyncio.timeout(0):
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        await start(wait())
    assert not asyncio.current_task().cancelling()
