"""The interface through which a blocking iterator takes items without a hand-over to the event loop for each."""

from abc import abstractmethod
from collections import deque
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from typing import Any, NoReturn


class ReadsAhead[T](AsyncGenerator[T]):
    """An iterator that keeps its next items ready for another thread. `anext` continues after those that were taken."""

    def read_ahead(self) -> None:
        """Prepare the items that need no wait. This is called on the event loop, after `anext` has returned."""

    @abstractmethod
    def take_ready(self) -> T | None:
        """Return the next item, or None if the caller has to ask the event loop. Safe in any thread."""

    async def athrow(self, error: Any, *_: Any) -> NoReturn:
        """Close the iterator, and raise `error`."""
        await self.aclose()
        raise error


def pop_untaken[T](ready: deque[T]) -> Iterator[T]:
    """Remove and yield the items, newest first. A thread that takes the oldest meanwhile therefore skips none."""
    with suppress(IndexError):
        while True:
            yield ready.pop()
