"""Wait for a condition by polling it. `ClusterWorld.until` does that in virtual time."""

import asyncio
import inspect
import time

POLL_S = 0.01
TIMEOUT_S = 60
NOT_MET = "the condition was not met in time"


def eventually(condition, timeout_s=TIMEOUT_S, problem=NOT_MET):
    """Return the first true result of `condition()`. Fail with the message `problem` after the timeout."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        assert time.monotonic() < deadline, problem
        time.sleep(POLL_S)
    return result


async def until(condition, timeout_s=TIMEOUT_S):
    """Return the first true result of `condition()`, which may be a coroutine function. Raises TimeoutError."""
    async with asyncio.timeout(timeout_s):
        while True:
            result = condition()
            if inspect.isawaitable(result):
                result = await result
            if result:
                return result
            await asyncio.sleep(POLL_S)
