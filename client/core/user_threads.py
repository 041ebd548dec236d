"""Runs users' blocking functions beside the event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from typing import TypeVar

R = TypeVar("R")


def run_in_thread(function: Callable[..., R], *arguments: object) -> asyncio.Future[R]:
    """Call a function in a new thread. A pool could deadlock, because the function may wait for another such call."""
    outcome: Future[R] = Future()
    outcome.set_running_or_notify_cancel()

    def call() -> None:
        try:
            outcome.set_result(function(*arguments))
        except (StopIteration, SystemExit, KeyboardInterrupt) as error:
            # A future cannot hold the first, and the others would stop the client's event loop.
            replacement = RuntimeError(f"{function!r} raised {type(error).__name__}")
            replacement.__cause__ = error
            outcome.set_exception(replacement)
        except BaseException as error:
            outcome.set_exception(error)

    threading.Thread(target=copy_context().run, args=(call,), name="tenfold-callback", daemon=True).start()
    return asyncio.wrap_future(outcome)
