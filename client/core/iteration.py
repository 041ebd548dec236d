"""The iterators that services return. Each wraps an asynchronous generator, which alone would break the contract.

A generator that has raised, or was cancelled, reports the end of its items from then on. `Iteration` raises instead.
It also applies `deadline_s` to each request, and ends its wait when the client closes.

A consumer's generator counts an item as processed when it is resumed. It cannot know whether the same loop went on, or
whether that loop failed and another one began. `Deliveries` therefore gives each loop a `DeliveryLoop` of its own. If a
loop ends while it holds an item, the generator is *abandoned*: it is closed, which releases the item, and replaced.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any, TypeVar

from tenfold.client.core.context import ClientContext
from tenfold.client.core.request import raise_if_error
from tenfold.cluster.errors import TenfoldError, invalid

T = TypeVar("T")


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
    def has_failed(self) -> bool:
        """Whether an error or a cancellation has ended the generator."""
        return self._failure is not None


class Deliveries(AsyncGenerator[T, None]):
    """An iterator whose items count as processed only if the loop that received them asks for more.

    `start` returns a generator that begins at the first unprocessed item. It is called again after an interruption.
    """

    def __init__(
        self,
        context: ClientContext,
        start: Callable[[], AsyncGenerator[T, None]],
        deadline_s: float | None = None,
        *,
        guards_own_waits: bool = False,
    ) -> None:
        self._tasks = context.tasks
        self._start: Callable[[], Iteration[T]] = lambda: Iteration(
            context, start(), deadline_s, guards_own_waits=guards_own_waits
        )
        self._items = self._start()
        self._holder: object = None  # identifies the loop that has the current item; None outside a loop
        self._is_abandoned = False
        self._turn = asyncio.Lock()  # An abandoned generator is closed before the next one starts.

    def __aiter__(self) -> DeliveryLoop[T]:
        return DeliveryLoop(self)

    async def next_for(self, loop_id: object = None, /) -> T:
        """Return the next item to the loop that `loop_id` identifies."""
        if loop_id is None and not self._is_abandoned:
            loop_id = self._holder  # A plain `anext` in the body of a loop continues that loop.
        if self._holder is not None and self._holder is not loop_id:
            self._is_abandoned = True
        if self._is_abandoned or self._items.has_failed:
            await self._restart()
        self._holder = None
        item = await self._items.asend()
        self._holder = loop_id
        return item

    __anext__ = asend = next_for

    async def athrow(self, *error: Any) -> T:
        """Raise an exception in the generator."""
        return await self._items.athrow(*error)

    async def aclose(self) -> None:
        """End the iteration. The current item does not count as processed."""
        await self._restart()  # This waits for a release that is under way. A new generator has nothing to release.
        self._holder = None
        await self._items.aclose()

    def abandon(self) -> None:
        """Make sure that the current item does not count as processed. Any thread may call this."""
        self._is_abandoned = True

    def on_loop_ended(self, loop_id: object) -> None:
        """Release the item that a loop still holds. The garbage collector may call this in any thread."""
        if self._holder is loop_id and self._tasks.owner_loop is not None:
            self.abandon()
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


class DeliveryLoop(AsyncGenerator[T, None]):
    """The iterator of one `for` statement over `Deliveries`. Python drops it when that statement ends."""

    def __init__(self, deliveries: Deliveries[T]) -> None:
        self._deliveries = deliveries
        self._id = object()  # A reference to `self` would keep this object alive.

    def __aiter__(self) -> DeliveryLoop[T]:
        return DeliveryLoop(self._deliveries)

    async def asend(self, value: None = None, /) -> T:
        """Return the next item."""
        return await self._deliveries.next_for(self._id)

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
        self._deliveries.on_loop_ended(self._id)
