"""Commands that wait until a key is there. They wait where the key is led, and ask again when that changes."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any

from tenfold.node.doors.redis.across import by_node, wait
from tenfold.node.doors.redis.command import integer, number, numbered, options, refuse
from tenfold.node.doors.redis.reply import NO_ROWS, NOTHING, Context, encode
from tenfold.node.doors.redis.routing import TABLE, Door
from tenfold.node.doors.redis.sorted_sets import mark
from tenfold.node.doors.redis.space import Refused

if TYPE_CHECKING:
    from tenfold.node.doors.redis.connection import Connection

AGAIN_S = 0.05


async def blocked(
    c: Connection,
    keys: Iterable[bytes],
    timeout: bytes,
    attempt: Callable[[bytes], Awaitable[bytes | None]],
    marks: Mapping[bytes, bytes] | None = None,
) -> bytes | None:
    """Tries the keys in order; waits until one is there, or has entries after its mark. None: the time is over. What somebody puts there
    meanwhile may be of another type: it is not what is waited for."""
    seconds = number(timeout, "timeout is not a float or out of range")
    if seconds < 0:
        raise refuse("timeout is negative")
    until = time.monotonic() + seconds if seconds else float("inf")
    for first in chain((True,), repeat(False)):
        again = False
        for key in dict.fromkeys(keys):
            if c.ended:  # nobody would get the element
                raise ConnectionError
            try:
                if (reply := await attempt(key)) is not None:
                    return reply
            except Refused as refusal:
                if first or not str(refusal).startswith("WRONGTYPE"):
                    raise
                again = True
        left = until - time.monotonic()
        if left <= 0:
            return None
        waits = []
        for node, part in by_node(c.door, c.context, dict.fromkeys(keys)).items():
            args = [b"_NEWS", *(one for key in part for one in (key, marks[key]))] if marks else [b"_WAIT", *part]
            waits.append(asyncio.ensure_future(c.door.at(node, c.context, args)))
        await asyncio.wait(waits, timeout=min(left, 3600), return_when=asyncio.FIRST_COMPLETED)
        for each in waits:
            each.cancel()
        ended = await asyncio.gather(*waits, return_exceptions=True)
        if again or any(isinstance(each, ConnectionError | Refused | TimeoutError) for each in ended):
            await asyncio.sleep(AGAIN_S)
    return None


def popping(name: bytes) -> Callable[..., Awaitable[bytes]]:
    async def pop(c: Connection, key: bytes, second: bytes, *more: bytes) -> bytes:
        async def attempt(key: bytes) -> bytes | None:
            found = await c.door.value(c.context, [name, key])
            parts = found if isinstance(found, list) else [found]
            return None if found in (None, []) else encode([key, *parts], c.context.proto)

        words = key, second, *more
        return await blocked(c, words[:-1], words[-1], attempt) or NO_ROWS[c.context.proto]

    return pop


BLPOP, BRPOP, BZPOPMIN, BZPOPMAX = map(popping, (b"LPOP", b"RPOP", b"ZPOPMIN", b"ZPOPMAX"))


async def BLMOVE(
    c: Connection, source: bytes, destination: bytes, whence: bytes, whither: bytes, timeout: bytes
) -> bytes:
    async def attempt(key: bytes) -> bytes | None:
        value: Any = await c.door.value(c.context, [b"LMOVE", key, destination, whence, whither])
        return None if value is None else encode(value, 2)

    return await blocked(c, (source,), timeout, attempt) or NOTHING[c.context.proto]


async def BRPOPLPUSH(c: Connection, source: bytes, destination: bytes, timeout: bytes) -> bytes:
    return await BLMOVE(c, source, destination, b"RIGHT", b"LEFT", timeout)


def popping_some(name: bytes) -> Callable[..., Awaitable[bytes]]:
    async def pop(c: Connection, timeout: bytes, counted: bytes, *words: bytes) -> bytes:
        async def attempt(key: bytes) -> bytes | None:
            found = await c.door.value(c.context, [name, b"1", key, *rest])
            return None if found is None else encode(found, c.context.proto)

        if wrong := TABLE[name].wrong([name, counted, *words]):
            raise Refused(wrong)
        keys, rest = numbered(counted, words)
        return await blocked(c, keys, timeout, attempt) or NO_ROWS[c.context.proto]

    return pop


BLMPOP, BZMPOP = map(popping_some, (b"LMPOP", b"ZMPOP"))


async def news(door: Door, context: Context, *pairs: bytes) -> bytes:
    """Waits until one of the streams has an entry after its mark."""
    marks = {key: mark(at) for key, at in zip(pairs[::2], pairs[1::2], strict=True)}
    return await wait(door, context, *marks, there=lambda key, value: next(reversed(value), (0, 0)) > marks[key])


async def XREAD(c: Connection, *words: bytes) -> bytes:
    """Lacks `+`, and transactions."""
    at = next((at for at, word in enumerate(words) if word.upper() == b"STREAMS"), len(words))
    found, rest = options(words[:at], COUNT=1, BLOCK=1), words[at + 1 :]
    if not rest or len(rest) % 2:
        raise refuse("Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.")
    keys, marks = rest[: len(rest) // 2], dict(zip(rest[: len(rest) // 2], rest[len(rest) // 2 :], strict=True))
    for key in keys:
        if marks[key] == b"$":
            newest = await c.door.value(c.context, [b"XREVRANGE", key, b"+", b"-", b"COUNT", b"1"])
            marks[key] = newest[0][0] if newest else b"0-0"
    count = (b"COUNT", found["COUNT"]) if "COUNT" in found else ()

    async def attempt(_: bytes) -> bytes | None:
        told = {key: await c.door.value(c.context, [b"XRANGE", key, b"(" + marks[key], b"+", *count]) for key in keys}
        told = {key: rows for key, rows in told.items() if rows}
        return encode(told if c.context.proto == 3 else list(told.items()), c.context.proto) if told else None

    if "BLOCK" not in found:
        return await attempt(b"") or NO_ROWS[c.context.proto]
    seconds = b"%f" % (integer(found["BLOCK"]) / 1000)
    return await blocked(c, keys, seconds, attempt, marks) or NO_ROWS[c.context.proto]
