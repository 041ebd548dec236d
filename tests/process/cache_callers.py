"""Callers that use `client.cache` without a pause, and fail at the first error or wrong value."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count

from tests.client.cache.cache_world import DATABASES, IN_MEMORY, returning


@asynccontextmanager
async def using_cache(client, key):
    """Use `key` in every kind of database, from before the block until after it."""
    has_ended = False

    async def check(db, value):
        await client.cache.put(key, value, db=db)
        assert await client.cache.get(key, db=db) in ([value, None] if db == IN_MEMORY else [value])
        await client.cache.delete(key, db=db)
        assert await client.cache.load(key, returning(b"loaded " + value), db=db) == b"loaded " + value

    async def keep_checking(db):
        for number in count():
            is_last = has_ended
            await check(db, b"%d" % number)
            if is_last:
                return

    await asyncio.gather(*(check(db, b"first") for db in DATABASES))
    callers = asyncio.gather(*map(keep_checking, DATABASES))
    try:
        yield
    finally:
        has_ended = True
        await callers
