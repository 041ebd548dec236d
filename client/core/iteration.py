"""The iterators that services return. Each wraps an asynchronous generator, which alone would break the contract.

A generator that has raised, or was cancelled, reports the end of its items from then on. `Iteration` raises instead.
It also applies `deadline_s` to each request, and ends its wait when the client closes.

A consumer's generator counts an item as processed when it is resumed. It cannot know if the same loop continued, or
if that loop failed and another one began. `Deliveries` therefore gives each loop a `DeliveryLoop` of its own. If a
loop ends while it holds an item, the generator is *abandoned*: it is closed, which releases the item, and replaced.

The next loop then gets that item again. This is expected after a `for` statement was left. In any other case the item
is *in doubt*: the program may have processed it, so the next request raises an error instead of repeating it silently.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from copy import copy
from types import CodeType, FrameType
from typing import Any, TypeVar

from tenfold.client.core.context import ClientContext
from tenfold.client.core.loops import ProgramLoop, begins_statement, is_at_yield, is_awaiting
from tenfold.client.core.request import raise_if_error
from tenfold.cluster.errors import TenfoldError, invalid

T = TypeVar("T")

_IN_DOUBT = (
    "cannot tell whether its last item was processed, because an iterator over it stopped early, as `islice` and "
    "`next(iter(consumer))` do; that item will be delivered again. Use a single `for` statement, call "
    "`next(consumer)`, or create `items = itertools.chain(consumer)` once and take all slices from that"
)
_IN_USE = "another thread or task is looping over it; give each its own consumer"


class Iteration(AsyncGenerator[T, None]):
    """An iterator over `items` that never ends silently. `deadline_s` limits each of its requests.

    A generator whose items are cheap sets `guards_own_waits`, and puts each of its unlimited waits in `until_closed`.
    Doing that here, for every item, would double its cost.
    """

    def __init__(
        self,
        context: ClientContext,
        items: AsyncGenerator[T, None],
        deadline_s: float | None = None,
        *,
        guards_own_waits: bool = False,
    ) -> None:
        context.check_deadline(deadline_s)
        self._context = context
        self._items = items
        self._deadline_s = deadline_s
        self._is_direct = guards_own_waits and deadline_s is None
        self._failure: TenfoldError | None = None
        self._is_waiting = False

    async def asend(self, value: None = None, /) -> T:
        """Return the next item. After an error or a cancellation, every further call raises."""
        if self._failure is not None:
            raise_if_error(self._failure)
        if self._is_waiting:
            raise invalid("iterator", "another task or thread is waiting for its next item; give each its own iterator")
        self._is_waiting = True
        try:
            tasks = self._context.tasks
            if self._is_direct and not tasks.is_closing and asyncio._get_running_loop() is tasks.owner_loop:
                return await anext(self._items)
            with tasks.until_closed(), self._context.each_request_within(self._deadline_s):
                return await anext(self._items)
        except StopAsyncIteration:
            raise
        except BaseException as error:
            self._failure = invalid("iterator", f"cannot continue after {type(error).__name__}; create a new one")
            raise
        finally:
            self._is_waiting = False

    __anext__ = asend

    async def athrow(self, *error: Any) -> T:
        """Raise an exception in the generator."""
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        """End the iteration, and release what it holds."""
        await self._items.aclose()

    @property
    def is_at_item(self) -> bool:
        """Whether the generator has yielded an item, and has not been resumed or closed since."""
        frame = getattr(self._items, "ag_frame", None)
        return frame is not None and is_at_yield(frame)

    @property
    def has_failed(self) -> bool:
        """Whether an error or a cancellation has ended the generator."""
        return self._failure is not None


class Deliveries(AsyncGenerator[T, None]):
    """An iterator whose items count as processed only if the loop that received them asks for more.

    `start` returns a generator that begins at the first unprocessed item. It is called again after an interruption.
    With `is_divisible`, several such generators can run at once, and each item goes to one of them.
    """

    created_by: tuple[SeparateLoops, CodeType] | None = None  # the function that called `aiter(consumer)`, if any

    def __init__(
        self,
        context: ClientContext,
        start: Callable[[], AsyncGenerator[T, None]],
        deadline_s: float | None = None,
        *,
        guards_own_waits: bool = False,
        is_divisible: bool = False,
    ) -> None:
        self._tasks = context.tasks
        self._start: Callable[[], Iteration[T]] = lambda: Iteration(
            context, start(), deadline_s, guards_own_waits=guards_own_waits
        )
        self.is_divisible = is_divisible
        self._begin()

    def _begin(self) -> None:
        self._items = self._start()
        self._holder: ProgramLoop | None = None  # the loop that has the current item; None outside a loop
        self._user: ProgramLoop | None = None  # the loop that has the current item or waits for the next
        self._is_abandoned = False
        self.has_item_in_doubt = False
        self._turn = asyncio.Lock()  # An abandoned generator is closed before the next one starts.

    def divide(self) -> Deliveries[T]:
        """Return an independent iterator over the same source."""
        other = copy(self)
        other._begin()
        return other

    def __aiter__(self) -> DeliveryLoop[T]:
        return self.begin_loop(sys._getframe().f_back)

    def begin_loop(self, caller: FrameType | None, parent: ProgramLoop | None = None) -> DeliveryLoop[T]:
        """Return the iterator of a new loop, which the frame `caller` begins."""
        return DeliveryLoop(self, ProgramLoop(caller, parent, self._holder))

    def claim(self, loop: ProgramLoop) -> bool:
        """Reserve this iterator for the thread or task of `loop`. Return False if another one is using it."""
        user = self._user
        if user is not None and user is not loop and loop.competes_with(user):
            return False
        if user is None or not user.is_within(loop):
            self._user = loop
        return True

    async def next_for(self, loop: ProgramLoop | None = None, /) -> T:
        """Return the next item to `loop`. Raises InvalidArgument if the previous item is in doubt."""
        if loop is not self._holder or (self.has_item_in_doubt and loop is None):
            loop = self._change_loop(loop)
        if self._is_abandoned or self._items.has_failed:
            await self._restart()
        self._holder = None
        item = await self._items.asend()
        self._holder = loop
        return item

    __anext__ = asend = next_for

    def _change_loop(self, loop: ProgramLoop | None) -> ProgramLoop | None:
        """Decide whether a request of `loop` continues the holder's loop, and return the holder of the next item."""
        holder = self._holder
        if holder is not None and not self._is_abandoned:
            if loop is None or holder.is_within(loop):
                return holder  # A plain `next` in the body of a loop continues that loop.
            if not loop.is_within(holder) and not loop.alternates_with(holder):
                self._release(is_in_doubt=True)  # The holder may have failed, or may be an outer loop.
        if self.has_item_in_doubt:
            self.has_item_in_doubt = False
            raise invalid("consumer", _IN_DOUBT)
        if loop is not None:
            loop.note_turn()
        return loop

    async def athrow(self, *error: Any) -> T:
        """Raise an exception in the generator."""
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        """End the iteration. The current item does not count as processed."""
        await self._restart()  # This waits for a release that is under way. A new generator has nothing to release.
        self._holder = None
        self.has_item_in_doubt = False
        await self._items.aclose()

    def abandon(self) -> None:
        """Make sure that the current item does not count as processed. Any thread may call this."""
        self._is_abandoned = True

    def on_loop_ended(self, loop: ProgramLoop, dropper: FrameType | None = None) -> None:
        """Release the item that a loop still holds. The garbage collector may call this in any thread."""
        if self._holder is loop:
            self._release(is_in_doubt=not self._is_abandoned and not loop.was_left(dropper))
        if self._user is loop:
            self._user = None

    def __del__(self) -> None:
        if self.created_by is not None and self._items.is_at_item and not self._is_abandoned:
            loops, code = self.created_by
            dropper = sys._getframe().f_back
            if dropper is not None and dropper.f_code is code and is_awaiting(dropper):
                loops.has_item_in_doubt = True  # as after `await anext(aiter(consumer))`

    def _release(self, *, is_in_doubt: bool) -> None:
        if is_in_doubt:
            self.has_item_in_doubt = True
        self.abandon()
        if self._tasks.owner_loop is not None:
            with suppress(RuntimeError):  # The event loop is closed.
                self._tasks.owner_loop.call_soon_threadsafe(self._restart_in_background)

    def _restart_in_background(self) -> None:
        if not self._tasks.is_closing:
            self._tasks.finish(self._restart(), "release of an unprocessed item")

    async def _restart(self) -> None:
        """Replace the generator if it was abandoned or has failed."""
        async with self._turn:
            if self._is_abandoned or self._items.has_failed:
                await self._items.aclose()
                self._items = self._start()
                self._holder = None
                self._is_abandoned = False


class SeparateLoops:
    """Passes doubt from one loop to the next, for a consumer that creates new `Deliveries` for each."""

    def __init__(self) -> None:
        self.has_item_in_doubt = False

    def begin(self, deliveries: Deliveries[T], caller: FrameType | None) -> Deliveries[T]:
        """Return `deliveries`, prepared for the frame `caller`, which has asked the consumer for an iterator."""
        deliveries.has_item_in_doubt, self.has_item_in_doubt = self.has_item_in_doubt, False
        if caller is not None and not begins_statement(caller):
            deliveries.created_by = self, caller.f_code
        return deliveries


class DeliveryLoop(AsyncGenerator[T, None]):
    """The iterator of one loop over `Deliveries`. Python drops it when that loop ends."""

    def __init__(self, deliveries: Deliveries[T], loop: ProgramLoop) -> None:
        self._consumer = deliveries
        self._deliveries = deliveries  # These differ after `divide_if_in_use`.
        self._loop = loop
        self._is_blocking = False

    def __aiter__(self) -> DeliveryLoop[T]:
        return self.begin_loop(sys._getframe().f_back)

    def begin_loop(self, caller: FrameType | None) -> DeliveryLoop[T]:
        """Return the iterator of a loop over this iterator, so that the end of that loop is noticed too."""
        return self._deliveries.begin_loop(caller, self._loop)

    def note_blocking_request(self, caller: FrameType | None) -> None:
        """Record that a thread is about to ask for the next item. That thread calls this, and then has `claim` run."""
        self._is_blocking = True
        self._loop.note_blocking_request(caller)

    def divide_if_in_use(self) -> bool:
        """Give this loop items of its own if another thread is using the consumer. Return whether that was done."""
        if not self._deliveries.is_divisible or self._deliveries.claim(self._loop):
            return False
        self._deliveries = self._deliveries.divide()
        return True

    def claim(self) -> None:
        """Raise InvalidArgument if another thread or task is using the consumer."""
        if not self._deliveries.claim(self._loop):
            raise invalid("consumer", _IN_USE)

    async def asend(self, value: None = None, /) -> T:
        """Return the next item."""
        if not self._is_blocking:
            self._loop.worker = asyncio.current_task()
            self.claim()
        try:
            return await self._deliveries.next_for(self._loop)
        except StopAsyncIteration:
            self._deliveries.on_loop_ended(self._loop)
            raise

    __anext__ = asend

    async def athrow(self, *error: Any) -> T:
        """Raise an exception in the generator."""
        return await self._deliveries.athrow(*error)

    async def aclose(self) -> None:
        """End the iteration. The current item does not count as processed."""
        await self._deliveries.aclose()

    def abandon(self) -> None:
        """Make sure that the current item does not count as processed."""
        self._deliveries.abandon()

    def __del__(self) -> None:
        self._deliveries.on_loop_ended(self._loop, sys._getframe().f_back)
        if self._deliveries is not self._consumer and self._deliveries.has_item_in_doubt:
            self._consumer.has_item_in_doubt = True
