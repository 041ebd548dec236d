"""Tells which thread or task asks a consumer for an item, and whether it may still be processing that item.

A *worker* is that thread or task. A thread of a `ThreadPoolExecutor` outlives its calls, so it is *busy* only until the
call that took the item returns. If that call is `next` itself, as in `asyncio.to_thread(next, jobs)`, the item goes to
code that cannot be seen from here. All such calls count as one worker, which is never busy.
"""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from types import FrameType
from typing import Any
from weakref import ref


class Worker:
    """The sender of one request. `runner` is its thread or task, or None if that is unknown."""

    is_interrupted = False
    """Whether the worker has stopped waiting, so that it may not have seen the item. Any thread may set this."""

    def __init__(self, runner: threading.Thread | asyncio.Task[Any] | None, call: Future[Any] | None = None) -> None:
        self.runner = runner
        self._call = None if call is None else ref(call)  # A failed call's traceback would keep its loops alive.

    @classmethod
    def of_task(cls) -> Worker:
        """Return the current task, if there is one."""
        return cls(asyncio.current_task() if asyncio._get_running_loop() else None)

    @classmethod
    def of_thread(cls, caller: FrameType | None) -> Worker:
        """Return the current thread, in which the frame `caller` asks for an item."""
        thread = threading.current_thread()
        frame = None if thread is threading.main_thread() else caller
        while frame is not None and frame.f_code.co_qualname != "_WorkItem.run":
            frame = frame.f_back
        if frame is None:
            return cls(thread)
        return cls(None) if frame is caller else cls(thread, getattr(frame.f_locals.get("self"), "future", None))

    @property
    def has_ended(self) -> bool:
        """Whether the thread or task has ended."""
        if isinstance(self.runner, threading.Thread):
            return not self.runner.is_alive()
        return self.runner is not None and self.runner.done()

    @property
    def is_busy(self) -> bool:
        """Whether the code that sent the request is still running."""
        if self._call is not None:
            return (call := self._call()) is not None and not call.done()
        return self.runner is not None and not self.has_ended
