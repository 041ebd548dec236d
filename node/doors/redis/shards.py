"""Commands on all keys of a database: each shard is asked where it is led, and woken there if it is silent."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import msgspec

from tenfold.node.doors.redis.across import patiently
from tenfold.node.doors.redis.bound import Bound
from tenfold.node.doors.redis.channels import everywhere
from tenfold.node.doors.redis.command import count_of, integer, one_of, options, pattern, refuse, syntax
from tenfold.node.doors.redis.home import SCANS_MAX, Home
from tenfold.node.doors.redis.reply import DONE, NOTHING, Context, awaited, decode, encode, joined, pieces
from tenfold.node.doors.redis.routing import Door
from tenfold.node.doors.redis.space import NAMES

if TYPE_CHECKING:
    from tenfold.node.doors.redis.connection import Connection

SHARD_BITS, PLACE_BITS, LIST_BITS = 11, 24, 28
"""Of a cursor: it fits into 63."""


async def of_shard(door: Door, context: Context, what: bytes, shard: bytes, *words: bytes) -> bytes:
    async with door.one_a_turn:  # or others would wait until all shards are done
        await asyncio.sleep(0)
    home = await door.led(int(shard))
    space = home.space(context.db)
    if what == b"FLUSH":
        bound = {db for db, each in enumerate(door.settings) if each.write != "none"}
        return await flush(home, {context.db} if words else bound | home.spaces.keys())
    if what == b"DROP":
        return encode(home.invalidate(context.db, *words), 2)
    if what == b"SIZE":
        return encode(len(space.keys()), 2)
    if what == b"ANY":
        return encode(random.choice(space.keys() or [None]), 2)
    if what == b"KEYS":
        return encode([key for key in space.keys() if pattern(words[0]).match(key)], 2)  # noqa: SIM118
    number, at, most, glob, kind = int(words[0]), int(words[1]), int(words[2]), words[3], words[4]
    if number not in home.scans:  # the first page; or its list is gone, and the scan of this shard begins again
        number, at = next(door.tokens) % (1 << LIST_BITS), 0
        home.scans[number] = space.keys()
        while len(home.scans) > SCANS_MAX:
            del home.scans[next(iter(home.scans))]
    keys = home.scans[number]
    after = at + most if at + most < len(keys) else 0
    if not after:
        del home.scans[number]
    there = [
        key
        for key in keys[at : at + most]
        if pattern(glob).match(key)
        and (not kind or ((value := space.find(key)) is not None and NAMES[type(value)].encode() == kind))
    ]
    return encode([number, after, there], 2)


async def flush(home: Home, dbs: set[int]) -> bytes:
    for db in dbs:
        space = home.space(db)
        keys = space.keys()
        for key in keys:
            space.drop(key)
            home.wrote(db, key)
        cell = space.held(keys, written=True) if isinstance(space, Bound) else None
        if cell is not None:
            await awaited(cell)
    return DONE


async def at_shard(c: Connection, shard: int, what: bytes, *words: bytes) -> bytes:
    """None of these does harm twice."""
    args = [b"_ALL", what, b"%d" % shard, *words]
    return await patiently(lambda: c.door.at(c.door.node(shard) or c.door.own, c.context, args), harmless=True)


async def each_shard(c: Connection, *words: bytes) -> list[bytes]:
    return await asyncio.gather(*(at_shard(c, shard, *words) for shard in range(1, c.door.count + 1)))


async def KEYS(c: Connection, glob: bytes) -> bytes:
    return joined(await each_shard(c, b"KEYS", glob))


async def DBSIZE(c: Connection) -> bytes:
    return encode(sum(int(each[1:-2]) for each in await each_shard(c, b"SIZE")), 2)


async def RANDOMKEY(c: Connection) -> bytes:
    sizes = [int(each[1:-2]) for each in await each_shard(c, b"SIZE")]
    if not any(sizes):
        return NOTHING[c.context.proto]
    (shard,) = random.choices(range(1, len(sizes) + 1), sizes)
    return encode(decode(await at_shard(c, shard, b"ANY")), c.context.proto)


def flushing(*one: bytes) -> Callable[..., Awaitable[bytes]]:
    async def flush_all(c: Connection, *how: bytes) -> bytes:
        options(how, {"ASYNC", "SYNC"}, ASYNC=0, SYNC=0)
        await each_shard(c, b"FLUSH", *one)
        return DONE

    return flush_all


FLUSHDB, FLUSHALL = flushing(b"one"), flushing()


async def SCAN(c: Connection, cursor: bytes, *words: bytes) -> bytes:
    """The cursor holds the shard, the list and the place in it, so any connection may go on with it."""
    found, place = options(words, MATCH=1, COUNT=1, TYPE=1), integer(cursor)
    if place < 0:
        raise refuse("invalid cursor")
    most = count_of(found.get("COUNT", b"10"))
    if not most:
        raise syntax()
    shard, (number, at) = place % (1 << SHARD_BITS) or 1, divmod(place >> SHARD_BITS, 1 << PLACE_BITS)
    if shard > c.door.count:
        raise refuse("invalid cursor")
    words = (b"%d" % number, b"%d" % at, b"%d" % most, found.get("MATCH", b"*"), found.get("TYPE", b"").lower())
    number_told, after, keys = pieces(await at_shard(c, shard, b"SCAN", *words))
    if at := decode(after):
        fresh = (decode(number_told) << PLACE_BITS | at) << SHARD_BITS | shard
    else:
        fresh = shard + 1 if shard < c.door.count else 0
    return b"*2\r\n%b%b" % (encode(b"%d" % fresh, 2), keys)


async def CACHE(c: Connection, what: bytes, *words: bytes) -> bytes:
    """Tenfold's own: CACHE DROP PREFIX or TAG name forgets such keys at once, CACHE STATS tells in JSON how the databases of all nodes do."""
    if what.upper() == b"DROP" and len(words) == 2:
        by = one_of(words[0], b"PREFIX", b"TAG")
        return encode(sum(map(decode, await each_shard(c, b"DROP", by, words[1]))), 2)
    if what.upper() != b"STATS" or words:
        raise syntax()
    return encode(b"[%b]" % b",".join(map(decode, await everywhere(c.door, c.context, [b"_STATS"]))), 2)


async def stats(door: Door, context: Context) -> bytes:
    """Of this node."""
    pools = {db: pool.told() for db, pool in door.memory.pools.items()}
    return encode(msgspec.json.encode({"node": door.own, "databases": pools}), 2)
