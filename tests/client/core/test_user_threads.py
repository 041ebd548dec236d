"""Users' blocking code runs in a limited number of reused threads, and never deadlocks on that limit."""

import asyncio
import subprocess
import sys
import threading
from contextlib import closing
from queue import SimpleQueue

import pytest

from tenfold.client.core import user_threads
from tenfold.client.core.user_threads import UserThreads

TIMEOUT_S = 20


@pytest.fixture
def threads(monkeypatch):
    monkeypatch.setattr(user_threads, "STALL_S", 1000)
    with closing(UserThreads(limit=2)) as threads:
        yield threads


def run(work):
    """Run a coroutine in a real event loop, since the simulator's has no threads."""
    return asyncio.run(asyncio.wait_for(work, TIMEOUT_S))


def test_calls_share_as_many_threads_as_the_limit_allows(threads):
    together = threading.Barrier(2, timeout=TIMEOUT_S)

    def meet():
        together.wait()
        return threading.current_thread()

    async def call_all():
        return await asyncio.gather(*(threads.run(meet) for _ in range(20)))

    used = set(run(call_all()))
    assert len(used) == 2
    threads.close()
    for thread in used:
        thread.join(TIMEOUT_S)
        assert not thread.is_alive()


def test_a_cancelled_call_keeps_its_thread_or_leaves_the_queue(threads):
    may_end, calls = threading.Event(), []

    async def cancel_three():
        for call in [threads.start(may_end.wait), threads.start(may_end.wait), threads.start(calls.append, "dropped")]:
            call.cancel()
        await asyncio.sleep(0)
        last = threads.start(may_end.is_set)
        await asyncio.sleep(0)
        may_end.set()
        return await last

    assert run(cancel_three()) and not calls


def test_nested_calls_do_not_wait_for_the_limit(threads):
    def nest(loop, depth):
        return depth and 1 + asyncio.run_coroutine_threadsafe(threads.run(nest, loop, depth - 1), loop).result()

    async def call_all():
        return await asyncio.gather(*(threads.run(nest, asyncio.get_running_loop(), 3) for _ in range(5)))

    assert run(call_all()) == [3] * 5


def test_a_stalled_pool_starts_its_newest_call_up_to_a_second_limit(threads, monkeypatch):
    monkeypatch.setattr(user_threads, "STALL_S", 0.001)
    monkeypatch.setattr(user_threads, "STALL_THREADS_MAX", 1)
    may_end = threading.Event()

    def wait():
        may_end.wait()
        return threading.current_thread()

    async def call_all():
        waiting = [threads.start(wait) for _ in range(10)]
        await threads.run(may_end.set)
        return await asyncio.gather(*waiting)

    assert len(set(run(call_all()))) <= 3


@pytest.mark.parametrize("error", [StopIteration, SystemExit, KeyboardInterrupt])
def test_an_exception_that_would_stop_the_event_loop_is_replaced(threads, error):
    def fail():
        raise error

    with pytest.raises(RuntimeError, match=error.__name__):
        run(threads.run(fail))


def test_a_call_may_return_after_its_event_loop_was_closed(threads, caplog):
    may_end, used = threading.Event(), SimpleQueue()

    async def start():
        threads.start(lambda: used.put(threading.current_thread()) or may_end.wait()).cancel()

    run(start())
    threads.close()
    may_end.set()
    used.get(timeout=TIMEOUT_S).join(TIMEOUT_S)
    assert not caplog.records


PROGRAM = """
import asyncio, threading, time
from tenfold.client.core.user_threads import UserThreads

async def work():
    threads = UserThreads(for_handlers=True)
    await threads.run(print, "after main")
    threads.start(lambda: time.sleep(0.2) or print("before exit"))

threading.Thread(target=lambda: threading.main_thread().join() or asyncio.run(work())).start()
"""


@pytest.mark.long
def test_handlers_run_after_the_main_thread_has_ended_and_finish_before_the_exit():
    result = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (result.stdout, result.stderr) == ("after main\nbefore exit\n", "")
