"""The event loop and the iterators of a blocking client."""

import asyncio
import gc
import threading

from tenfold.client.core.sync_wrapper import BlockingIterator, Loop
from tenfold.cluster.errors import Code, TenfoldError
from tests.refused import refused


def test_stopping_the_loop_fails_a_call_that_another_thread_is_waiting_for():
    loop = Loop()
    has_started = threading.Event()
    codes = []

    async def wait_forever():
        has_started.set()
        await asyncio.Event().wait()

    def call():
        try:
            loop.run(wait_forever())
        except TenfoldError as error:
            codes.append(error.code)

    caller = threading.Thread(target=call, daemon=True)
    caller.start()
    assert has_started.wait(10)
    loop.stop()
    caller.join(5)
    assert codes == [Code.UNKNOWN_OUTCOME]
    gc.collect()  # asyncio logs the abandoned task when it is collected, which must not happen in another test.


def test_closing_an_iterator_ends_the_loop_of_another_thread():
    loop, is_waiting, seen = Loop(), threading.Event(), []

    async def one_item():
        yield 1
        is_waiting.set()
        await asyncio.Event().wait()

    with BlockingIterator(one_item(), loop) as items:
        reader = threading.Thread(target=lambda: seen.append(list(items)), daemon=True)
        reader.start()
        assert is_waiting.wait(10)
    reader.join(10)
    loop.stop()
    assert seen == [[1]]


def test_a_blocking_call_on_the_event_loop_is_refused():
    loop = Loop()

    async def callback():
        loop.run(asyncio.sleep(0))

    with refused(Code.INVALID_ARGUMENT, "async callback"):
        loop.run(callback())
    loop.stop()
