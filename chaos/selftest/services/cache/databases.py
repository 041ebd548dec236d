"""The databases that the sequences use, and their settings."""

import asyncio
import re
from collections.abc import Mapping
from functools import partial
from types import MappingProxyType
from typing import Any

from tenfold.chaos.selftest.sequences.table import LONG_S, Side, eventually
from tenfold.client.cache.settings import WRITE_THROUGH_DATABASE

SPECIFIED_DURABLE_DATABASE = 2
"""An invalidation by tag breaks every WATCH in its database, so no other table uses this one."""
FLUSHED_DATABASE = 3
SMALL_DURABLE_DATABASE = 4
SMALL_BOUND_DATABASE = 5
WRITE_BACK_DATABASE = 6
EXPIRING_DATABASE = 7
CONFIGURED_DATABASE = 8
"""It has no keys, and one sequence changes its settings."""
STORES = MappingProxyType(
    {WRITE_THROUGH_DATABASE: "redis/", SMALL_BOUND_DATABASE: "seq-around/", WRITE_BACK_DATABASE: "seq-back/"}
)
SMALL_MEMORY_BYTES = 1000
SETTINGS_CONFIRMATIONS = 12
UNAVAILABLE = re.compile(r"\b(CLUSTERDOWN|TRYAGAIN|BUSY)\b")
"""The error replies of Redis that a fault can cause."""


async def configure_databases(side: Side) -> None:
    """Configure the databases, unless another table has, and wait until the nodes know the last setting."""
    cache = side.client.cache
    if (await cache.settings())[SMALL_BOUND_DATABASE].store == STORES[SMALL_BOUND_DATABASE]:
        return
    small: Mapping[str, Any] = {"max_memory": 0 if side.is_twin else SMALL_MEMORY_BYTES}
    default_ttl: Mapping[str, Any] = {} if side.conditions.has_clock_faults else {"ttl": 999 * LONG_S}
    await cache.configure(SPECIFIED_DURABLE_DATABASE, write="durable", **small)
    await cache.configure(FLUSHED_DATABASE, write="durable")
    await cache.configure(SMALL_DURABLE_DATABASE, write="durable", **small)
    await cache.configure(EXPIRING_DATABASE, jitter=1e-5, **default_ttl)
    await cache.configure(WRITE_BACK_DATABASE, write="back", store=STORES[WRITE_BACK_DATABASE], **default_ttl)
    await cache.configure(SMALL_BOUND_DATABASE, write="around", store=STORES[SMALL_BOUND_DATABASE], **small)

    async def reads_through(key: str) -> bool:
        await side.client.kv.put(STORES[SMALL_BOUND_DATABASE] + key, "ready")
        (reply,) = await asyncio.gather(cache.run("GET", key, db=SMALL_BOUND_DATABASE), return_exceptions=True)
        return reply == b"ready"

    for number in range(SETTINGS_CONFIRMATIONS):  # Each has a connection of its own, to any node.
        await eventually(partial(reads_through, str(number)))
