"""What each database is, as the doors of all nodes follow it in the store; see `client/cache.py`. And tags of keys."""

from __future__ import annotations

import asyncio
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import structlog

from tenfold.client.cache import PREFIX, Settings
from tenfold.cluster.errors import TenfoldError
from tenfold.node.doors.redis.command import refuse

if TYPE_CHECKING:
    from tenfold.client.client import Client
    from tenfold.node.doors.redis.routing import Door

COMMANDS = MappingProxyType({"tenfold": "TAG!"})

AGAIN_S = 0.2
STORE = b"redis/"
"""What keys begin with that are in no store, for their shard alone."""

log = structlog.get_logger("redis")


async def follow(door: Door, client: Client, known: asyncio.Event) -> None:
    """`known` is set once they were read: before that nobody may be served."""
    while True:
        try:
            async with client.kv.watch(prefix=PREFIX) as watch:
                changed(door, await client.cache.settings())
                known.set()
                async for _ in watch:
                    changed(door, await client.cache.settings())
        except TenfoldError as error:
            log.warning("databases stay as they are", error=str(error))
            await asyncio.sleep(AGAIN_S)


def changed(door: Door, settings: list[Settings]) -> None:
    """Memory of a database that is bound otherwise now is no longer what the store says."""
    for db, (old, new) in enumerate(zip(door.settings, settings, strict=True)):
        if old != new:
            door.settings[db] = new
            door.stores[db] = new.store.encode() or STORE
            door.memory.pool(db, new)
            if (old.write, old.store) != (new.write, new.store):
                for home in door.homes:
                    if home is not None:
                        home.renew(db)


def TAG(s: Any, key: bytes, *tags: bytes) -> int:
    """Tenfold's own: by these tags, and no others, CACHE DROP TAG finds a key from now on."""
    if not s.plain:
        raise refuse("only keys that are in memory alone have tags")
    if s.find(key) is None:
        return 0
    s.tags[key] = tags
    return 1
