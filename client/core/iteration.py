"""The iterator that services return for scans and feeds. It wraps an asynchronous generator.

A generator that has raised, or was cancelled, reports the end of its items from then on. `Iteration` raises instead.
It also applies `deadline_s` to each request, and ends its wait when the client closes.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable
from typing import Any

from tenfold.client.core.context import ClientContext
from tenfold.client.core.read_ahead import ReadsAhead
from tenfold.client.core.request import raise_if_error
from tenfold.cluster.errors import TenfoldError, invalid


class Iteration[T](AsyncGenerator[T]):
    """An iterator over `items` that never ends silently. `deadline_s` limits each of its requests.

    A generator whose items are cheap sets `guards_own_waits`, and puts each of its unlimited waits in `until_closed`.
    Doing that here, for every item, would double its cost.
    """

    def __init__(
        self,
        context: ClientContext,
        items: AsyncGenerator[T],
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


class PagedIteration[T](ReadsAhead[T]):
    """Like `Iteration`, for a generator that yields pages of items. No item may be None."""

    def __init__(
        self, context: ClientContext, pages: AsyncGenerator[Iterable[T]], deadline_s: float | None = None
    ) -> None:
        self._tasks = context.tasks
        self._pages = Iteration(context, pages, deadline_s)
        self._ready: deque[T] = deque()

    def take_ready(self) -> T | None:
        try:
            return None if self._tasks.is_closing else self._ready.popleft()
        except IndexError:
            return None

    async def asend(self, value: None = None, /) -> T:
        """Return the next item. After an error or a cancellation, every further call raises."""
        while (item := self.take_ready()) is None:
            self._ready.extend(await anext(self._pages))
        return item

    __anext__ = asend

    async def aclose(self) -> None:
        """End the iteration, and release what it holds."""
        self._ready.clear()
        await self._pages.aclose()
