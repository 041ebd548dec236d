"""Follow a stack through asgiref's `sync_to_async`, by which Django runs each query of an async view in a thread.

    async def redeem(request):                     the event loop's thread waits here
        coupon = await Coupon.objects.aget()       another thread sends the SELECT

The stack of that other thread has only Django and asgiref. So each call records its awaiting frames, which then
replace the outer part of that stack.
"""

from __future__ import annotations

import sys
import traceback
from collections.abc import Callable
from functools import wraps
from types import FrameType
from typing import Any

import pytest

MODULE = "asgiref.sync"

RawStack = list[tuple[FrameType, int]]
"""Frames with their lines, from the inside out."""


class Awaiters:
    """The frames that wait for each running call of `sync_to_async`."""

    def __init__(self) -> None:
        self._stacks: dict[tuple[object, object], RawStack] = {}  # by the event loop and the wrapper

    @property
    def is_any_waiting(self) -> bool:
        return bool(self._stacks)

    def watch(self, patch: pytest.MonkeyPatch) -> None:
        if module := sys.modules.get(MODULE):
            patch.setattr(module.SyncToAsync, "__call__", self._wrap_call(module.SyncToAsync.__call__))

    def _wrap_call(self, call: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(call)
        async def call_with_awaiter(wrapper: object, /, *arguments: Any, **keywords: Any) -> Any:
            key = (sys.modules["asyncio"].get_running_loop(), wrapper)
            # If two tasks share the key, neither is named, since a wrong line is worse than none.
            self._stacks[key] = [] if key in self._stacks else list(traceback.walk_stack(sys._getframe(1)))
            try:
                return await call(wrapper, *arguments, **keywords)
            finally:
                self._stacks.pop(key, None)

        return call_with_awaiter

    def stack_of(self, innermost: FrameType) -> RawStack:
        """Return the stack of a thread without asgiref. If it runs such a call, it goes on with the awaiting frames."""
        stack: RawStack = []
        for frame, line in traceback.walk_stack(innermost):
            if not _is_in_asgiref(frame):
                stack.append((frame, line))
            elif frame.f_code.co_name == "thread_handler":
                awaiting = self._stacks.get((frame.f_locals.get("loop"), frame.f_locals.get("self")), [])
                return stack + [entry for entry in awaiting if not _is_in_asgiref(entry[0])]
        return stack


def _is_in_asgiref(frame: FrameType) -> bool:
    return frame.f_globals.get("__package__") == "asgiref"
