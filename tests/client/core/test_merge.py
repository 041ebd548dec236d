"""The merge of paged sources agrees with `heapq.merge`, and reads no page early."""

import heapq
import random
from itertools import chain
from operator import itemgetter

import pytest

from tenfold.client.core import merge


async def read(pages):
    for page in pages:
        if isinstance(page, Exception):
            raise page
        yield page


async def test_pages_of_any_size_merge_in_order(monkeypatch):
    monkeypatch.setattr(merge, "MERGED_ITEMS_MAX", 3)
    rng = random.Random(1)
    for _ in range(50):
        sources = []
        for source in range(rng.randrange(4)):
            keys = iter(sorted(rng.choices(range(10), k=20)))
            sources.append([[(next(keys), source) for _ in range(rng.randrange(5))] for _ in range(rng.randrange(5))])
        pages = [page async for page in merge.merge_sorted([read(pages) for pages in sources], itemgetter(0))]
        assert list(chain(*pages)) == list(heapq.merge(*(chain(*pages) for pages in sources), key=itemgetter(0)))
        assert all(1 <= len(page) <= 3 for page in pages)


async def test_the_items_before_a_failing_page_come_first():
    pages = merge.merge_sorted([read([[0, 2], OSError()]), read([[1, 3]])], int)
    assert await anext(pages) == [0, 1, 2]
    with pytest.raises(OSError):
        await anext(pages)
