"""The virtual-time event loop: deterministic ordering, and each process's clock, pauses and death."""

import asyncio
import gc
from contextvars import ContextVar

import pytest

from tenfold.chaos.selftest.sim.runtime.clock import HostClock
from tenfold.chaos.selftest.sim.runtime.loop import LoopStuckError, Process, SimLoop, run
from tests.waiting import advance_time


def order_of(seed):
    loop = SimLoop(seed)
    ran = []

    async def work():
        for number in range(8):
            loop.call_soon(ran.append, number)
        while len(ran) < 8:
            await asyncio.sleep(0)

    run(loop, work())
    return ran


def test_a_seed_decides_the_order():
    assert order_of(1) == order_of(1)
    assert sorted(order_of(1)) == list(range(8))
    assert len({tuple(order_of(seed)) for seed in range(5)}) > 1


def test_hours_pass_at_once_and_a_forgotten_future_is_noticed():
    loop, fired = SimLoop(1), []

    async def work():
        loop.call_later(7200, lambda: fired.append(loop.now))
        loop.call_later(3600, lambda: fired.append(loop.now))
        await loop.create_future()

    with pytest.raises(LoopStuckError):
        run(loop, work())
    assert fired == pytest.approx([3600, 7200], abs=0.01)


def test_timers_follow_the_clock_of_their_process_which_may_pause_and_end():
    loop = SimLoop(1)
    process = Process("fast", HostClock(loop, offset_s=500.0))
    process.clock.set_rate(2.0)
    beats = []

    async def beat():
        try:
            while True:
                before = loop.time()
                await asyncio.sleep(0.1)
                beats.append(loop.now)
                assert loop.time() - before >= 0.099
        finally:
            beats.append(-1)

    async def work():
        task = loop.start(process, beat(), "beat")
        loop.schedule_at(1.06, loop.pause, process)
        loop.schedule_at(3.0, loop.resume, process)
        loop.schedule_at(4.02, loop.kill, process)
        await asyncio.gather(task, return_exceptions=True)
        assert task.cancelled()

    run(loop, work())
    *true_times, last = beats
    assert true_times == pytest.approx(
        [*(index / 20 for index in range(1, 22)), *(3.0 + index / 20 for index in range(21))], abs=0.06
    )
    assert last == -1


@pytest.mark.parametrize("is_paused", [False, True])
def test_only_the_timers_of_a_killed_process_end_with_it(is_paused):
    loop, beats = SimLoop(1), []
    killed, survivor = (Process(name, HostClock(loop)) for name in ("killed", "survivor"))

    def beat(process):
        beats.append(process.host)
        loop.call_later(1, beat, process)

    async def work():
        for process in (killed, survivor):
            loop.deliver(process, beat, process)
        if is_paused:
            loop.schedule_at(0.5, loop.pause, killed)
        loop.schedule_at(1.5 if is_paused else 0.5, loop.kill, killed)
        end = loop.create_future()
        loop.schedule_at(3.5, end.set_result, None)
        await end

    run(loop, work())
    assert (beats.count("killed"), beats.count("survivor")) == (1, 4)


def test_each_task_has_its_own_context_variables():
    loop, variable = SimLoop(1), ContextVar("variable", default="unset")
    process, other = (Process(name, HostClock(loop)) for name in ("process", "other"))

    async def read():
        return variable.get()

    async def write_and_start_readers():
        variable.set("set")
        return [await loop.start(target, read(), "child") for target in (process, other)]

    async def work():
        return *await loop.start(process, write_and_start_readers(), "writer"), await loop.start(process, read(), "")

    assert run(loop, work()) == ("set", "unset", "unset")


async def abandon_shielded_gather(future):
    gathered = asyncio.gather(future)
    asyncio.shield(gathered).cancel()
    await advance_time(1)
    return gathered


def test_the_cancellation_of_a_shielded_gather_is_no_problem():
    loop = SimLoop(1)

    async def work():
        gathered = await abandon_shielded_gather(loop.create_future())
        gathered.cancel()
        with pytest.raises(asyncio.CancelledError):
            await gathered
        await advance_time(1)

    run(loop, work())
    assert loop.problems == []


def test_an_error_of_a_shielded_gather_that_nobody_awaits_is_a_problem():
    loop = SimLoop(1)

    async def work():
        future = loop.create_future()
        await abandon_shielded_gather(future)
        future.set_exception(ValueError("unhandled"))
        await advance_time(1)

    run(loop, work())
    gc.collect()  # Before Python 3.14, asyncio reports the error only when it frees the future.
    (problem,) = loop.problems
    assert "ValueError('unhandled')" in problem
