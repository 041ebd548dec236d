"""The pool for a node's blocking calls."""

import asyncio
import threading
from contextlib import closing

import pytest

from tenfold.node.storage.threads import Threads


async def test_a_call_that_fails_after_its_caller_was_cancelled_is_awaited_and_not_logged():
    """A traceback in the node's log would violate `nodes-clean`."""
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context))
    started, may_fail = asyncio.Event(), threading.Event()

    def fail():
        loop.call_soon_threadsafe(started.set)
        may_fail.wait()
        raise FileNotFoundError

    with closing(Threads(1, "test")) as threads:
        caller = asyncio.create_task(threads.run(fail))
        await started.wait()
        caller.cancel()
        for _ in range(5):  # These passes deliver the cancellation.
            await asyncio.sleep(0)
        has_waited = not caller.done()
        may_fail.set()
        with pytest.raises(asyncio.CancelledError):
            await caller
    assert has_waited and not logged
