"""Tells how a program's loop over a consumer has ended.

A *loop* is one result of `iter(consumer)`. It ends when Python drops that iterator, often while it holds an item. A
`for` statement that is *left*, by an exception or a `break`, has not processed the item. A *wrapper* that stops early,
such as `islice`, has usually handed it to code that does. Both make exactly the same calls to the iterator, and a
finalizer cannot see the exception that is being raised.

The only evidence is the bytecode instruction at which the program stands. It is used to recognize a statement that was
left, and never to acknowledge an item. If it is misread, the program gets an error or a redelivery, and loses nothing.
"""

from __future__ import annotations

import asyncio
import threading
from inspect import CO_GENERATOR
from opcode import opname
from types import CodeType, FrameType
from typing import Any

_ENDS_STATEMENT_NORMALLY = ("FOR_ITER", "END_FOR", "POP_ITER")
_REPLACES_VARIABLE = ("STORE_FAST", "STORE_NAME", "STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR", "DELETE_")
_CLOSES_GENERATOR = ("YIELD_VALUE", "RESUME", "RERAISE")
_INSTRUCTION_BYTES = 2


class ProgramLoop:
    """What is known about one loop. It has no reference to the iterator or to a frame, which would keep those alive."""

    def __init__(self, caller: FrameType | None, parent: ProgramLoop | None, holder: ProgramLoop | None) -> None:
        """Record that `caller` has begun a loop, over the iterator of `parent` or else over the consumer itself.

        `holder` is the loop that has the consumer's current item.
        """
        self._parent = parent
        self._earlier_holder = holder
        self._is_statement = caller is not None and begins_statement(caller)
        self._is_direct = self._is_statement  # Nothing stands between the statement and the consumer.
        self._statements: dict[CodeType, int] = {}  # where the `for` statements are that asked for the latest item
        self.worker: threading.Thread | asyncio.Task[Any] | None = None
        """The thread or task that asked for the latest item."""

    def note_blocking_request(self, caller: FrameType | None) -> None:
        """Record who asks for the next item: `caller`, and if that is a generator, the code that drives it."""
        self.worker = threading.current_thread()
        statements = {}
        frame = caller
        while frame is not None:
            if _instruction(frame) == "FOR_ITER":
                statements[frame.f_code] = frame.f_lasti
            if not _is_generator(frame):
                break
            frame = frame.f_back
        self._statements = statements
        self._is_direct = self._is_statement and frame is caller and bool(statements)

    def note_turn(self) -> None:
        """Record that the loop may have the next item."""
        self._earlier_holder = None

    def was_left(self, dropper: FrameType | None) -> bool:
        """Return whether a `for` statement was left from its body, given the frame that drops the iterator."""
        if self._is_direct:
            return True
        while dropper is not None and _is_generator(dropper) and _instruction(dropper) in _CLOSES_GENERATOR:
            dropper = dropper.f_back
        if dropper is None or dropper.f_code not in self._statements:
            return False
        return not _instruction(dropper).startswith(_ENDS_STATEMENT_NORMALLY + _REPLACES_VARIABLE)

    def is_within(self, other: ProgramLoop) -> bool:
        """Return whether this is `other`, or a loop over its iterator."""
        return self is other or (self._parent is not None and self._parent.is_within(other))

    def alternates_with(self, holder: ProgramLoop) -> bool:
        """Return whether both loops began together and serve the same statement, as in `zip(items, items)`."""
        return self._earlier_holder is not holder and self._statements == holder._statements

    def competes_with(self, other: ProgramLoop) -> bool:
        """Return whether `other` is a separate loop in another thread or task that is still running."""
        worker = other.worker
        if worker is None or worker is self.worker or self.is_within(other) or other.is_within(self):
            return False
        return worker.is_alive() if isinstance(worker, threading.Thread) else not worker.done()


def begins_statement(frame: FrameType) -> bool:
    """Return whether a frame is getting the iterator of a `for` statement or of a comprehension."""
    while frame.f_code.co_name == "__aiter__" and frame.f_back is not None:  # A proxy passes the call on.
        frame = frame.f_back
    return _instruction(frame) in ("GET_ITER", "GET_AITER")


def is_awaiting(frame: FrameType) -> bool:
    """Return whether a frame is in an `await` expression."""
    return _instruction(frame) in ("SEND", "END_SEND")


def is_at_yield(frame: FrameType) -> bool:
    """Return whether a suspended generator has started, and so stands at a `yield`."""
    return _instruction(frame) in ("YIELD_VALUE", "RESUME")


def _is_generator(frame: FrameType) -> bool:
    return bool(frame.f_code.co_flags & CO_GENERATOR)


def _instruction(frame: FrameType) -> str:
    """Return the name of the instruction that a frame is executing."""
    code = frame.f_code.co_code
    offset = max(0, frame.f_lasti)
    while offset and opname[code[offset]] == "CACHE":  # During a call, a frame may point at the instruction's cache.
        offset -= _INSTRUCTION_BYTES
    return opname[code[offset]]
