"""A k-way merge of sorted sources that are read in pages."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heapreplace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import SupportsRichComparison

MERGED_ITEMS_MAX = 1000


async def merge_sorted[T](
    sources: Sequence[AsyncIterator[Iterable[T]]], sort_key: Callable[[T], SupportsRichComparison]
) -> AsyncGenerator[Sequence[T]]:
    """Yield pages with the items of all sources in `sort_key` order. Equal keys come in the order of their sources.

    Each source yields pages, which may be empty. Its items must be sorted, and none may be None. A source is asked for
    its next page only after all of its earlier items have been yielded.
    """
    unmerged: list[Iterator[T]] = [iter(()) for _ in sources]  # the rest of the current page of each source

    async def start_next_page(index: int) -> T | None:
        """Return the first item of a source's next page that has one, or None at the source's end."""
        async for page in sources[index]:
            unmerged[index] = iter(page)
            if (first := next(unmerged[index], None)) is not None:
                return first
        return None

    first_items = await asyncio.gather(*map(start_next_page, range(len(sources))))
    heap = [(sort_key(item), index, item) for index, item in enumerate(first_items) if item is not None]
    heapify(heap)
    merged: list[T] = []
    while heap:
        _, index, item = heap[0]
        merged.append(item)
        next_item = next(unmerged[index], None)
        if next_item is None or len(merged) == MERGED_ITEMS_MAX:
            yield merged
            merged = []
        if next_item is None and (next_item := await start_next_page(index)) is None:
            heappop(heap)
        else:
            heapreplace(heap, (sort_key(next_item), index, next_item))
