"""The Memcached operations that concern all shards: `flush_all` and `stats`.

Memcached items are one more database of the sharded Redis cache. The client's node sends an internal command, whose
name starts with `_MC`, to each shard's leader or to each node. The `on_` functions handle those commands there.
"""

import asyncio
from collections import Counter
from typing import cast

from msgspec import msgpack

from tenfold.client.cache.settings import MEMCACHED_DATABASE
from tenfold.node.engines.cache.engine import CacheEngine
from tenfold.node.engines.cache.memory.memcached import MemcachedKeyspace, time_of_exptime_ms
from tenfold.node.engines.cache.reply import Context
from tenfold.node.engines.cache.resp import OK_REPLY, RESP2, decode, encode
from tenfold.node.engines.cache.sharding.broadcast import broadcast
from tenfold.node.engines.cache.shared_config import set_memcached_flush_time
from tenfold.node.engines.cache.transactions.locks import retry_until_served

CONTEXT = Context(db=MEMCACHED_DATABASE)
FLUSH = b"_MCFLUSH"
STATISTICS = b"_MCSTATS"
RESET_STATISTICS = b"_MCSTATS_RESET"
AT_ONCE = 0
"""The deadline of a flush that is not delayed. As the stored flush time, it means that no flush is to come."""


async def flush_all(engine: CacheEngine, exptime: int) -> None:
    """Delete all items now, or at the time that `exptime` stands for. Raises RedisError, perhaps after a partial flush.

    `exptime` is 0 for now, a number of seconds from now, or a Unix time. A delayed flush first stores its time in the
    replicated key-value store, so that items written before that time expire by then, even under a later leader. Then
    it shortens the expiry of the existing items. An immediate flush cancels a delayed one that is still to come.
    """
    now_ms = engine.env.clock()
    deadline_ms = time_of_exptime_ms(exptime, now_ms)
    if deadline_ms <= now_ms:
        deadline_ms = AT_ONCE
    if deadline_ms != AT_ONCE or engine.env.memcached.flush_at_ms > now_ms:
        await set_memcached_flush_time(engine, deadline_ms)

    async def flush_shard(shard: int) -> None:
        """Send the flush to the node that serves `shard`, and retry until it is served."""
        args = [FLUSH, b"%d" % shard, b"%d" % deadline_ms]
        # While no leader is known, this node takes the command. It waits for the lease or answers TRYAGAIN.
        await retry_until_served(
            lambda: engine.links.call_node(engine.leases.serving_node(shard) or engine.env.node_id, CONTEXT, args),
            idempotent=True,
        )

    await asyncio.gather(*map(flush_shard, range(1, engine.env.shard_count + 1)))
    engine.env.memcached.counts["cmd_flush"] += 1


async def on_flush(engine: CacheEngine, context: Context, shard: bytes, deadline_ms: bytes) -> bytes:
    """Handle `_MCFLUSH` for a shard that this node leads.

    It deletes the shard's items if the deadline is AT_ONCE, and otherwise makes them expire by that Unix time.
    """
    if int(deadline_ms) != AT_ONCE:  # It visits every item, so the node's shards take turns.
        await engine.env.slices.turn()
    state = await engine.leases.wait_for_lease(int(shard))
    space = state.spaces.get(MEMCACHED_DATABASE)
    if int(deadline_ms) == AT_ONCE:
        state.reset_database(MEMCACHED_DATABASE)
    elif space is not None:
        cast("MemcachedKeyspace", space).expire_all_by(int(deadline_ms))
    return OK_REPLY


async def collect_statistics(engine: CacheEngine) -> Counter[str]:
    """Return the sums of the statistics of all nodes that respond, under Memcached's names."""
    totals: Counter[str] = Counter()
    for reply in await broadcast(engine.links, CONTEXT, [STATISTICS]):
        totals.update(msgpack.decode(decode(reply), type=dict[str, int]))
    totals["cmd_get"] = totals["get_hits"] + totals["get_misses"]
    totals["cmd_touch"] = totals["touch_hits"] + totals["touch_misses"]
    return totals


async def on_statistics(engine: CacheEngine, context: Context) -> bytes:
    """Handle `_MCSTATS`: return this node's statistics as a MessagePack map, counting the shards that it leads."""
    states = [state for state in engine.handover.shard_states if state is not None and state.term == state.core.term]
    spaces = [state.spaces[MEMCACHED_DATABASE] for state in states if MEMCACHED_DATABASE in state.spaces]
    pool = engine.env.memory.pools.get(MEMCACHED_DATABASE)
    statistics = {
        **engine.env.memcached.counts,
        "curr_connections": engine.env.memcached.connections,
        "curr_items": sum(space.key_count() for space in spaces),
        "bytes": sum(space.used_bytes for space in spaces),
        "evictions": 0 if pool is None else pool.removals["room"],  # "room" counts removals at the memory limit.
        "limit_maxbytes": engine.env.memory.limit_bytes,
    }
    return encode(msgpack.encode(statistics), RESP2)


async def reset_statistics(engine: CacheEngine) -> None:
    """Set the counters of all nodes that respond to zero."""
    await broadcast(engine.links, CONTEXT, [RESET_STATISTICS])


async def on_reset_statistics(engine: CacheEngine, context: Context) -> bytes:
    """Handle `_MCSTATS_RESET`: set this node's Memcached counters and its counts of removed items to zero."""
    engine.env.memcached.counts.clear()
    if (pool := engine.env.memory.pools.get(MEMCACHED_DATABASE)) is not None:
        pool.removals.clear()
    return OK_REPLY
