"""MULTI and EXEC: what is queued runs with nothing in between, unless it has scripts, or its keys are led by several nodes and one of them
dies meanwhile."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

from tenfold.node.doors.redis.across import numbers, patiently, transact
from tenfold.node.doors.redis.command import refuse
from tenfold.node.doors.redis.reply import DONE, awaited, pieces
from tenfold.node.doors.redis.routing import TABLE
from tenfold.node.doors.redis.space import Refused

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from tenfold.node.doors.redis.connection import Connection

SCRIPTS = frozenset((b"EVAL", b"EVALSHA"))


def MULTI(c: Connection) -> bytes:
    """Lacks commands that name no key or that block, but PING, ECHO, TIME, PUBLISH and scripts."""
    if c.queue is not None:
        raise refuse("MULTI calls can not be nested")
    c.queue, c.spoiled = [], False
    return DONE


def DISCARD(c: Connection) -> bytes:
    if c.queue is None:
        raise refuse("DISCARD without MULTI")
    c.queue, c.watched = None, {}
    return DONE


def WATCH(c: Connection, key: bytes, *keys: bytes) -> Coroutine[None, None, bytes]:
    if c.queue is not None:
        raise refuse("WATCH inside MULTI is not allowed")

    async def look() -> bytes:
        c.watched = {**await numbers(c.door, c.context, dict.fromkeys((key, *keys))), **c.watched}
        return DONE

    return patiently(look)


def UNWATCH(c: Connection) -> bytes:
    c.watched = {}
    return DONE


def EXEC(c: Connection) -> Coroutine[None, None, bytes]:
    if c.queue is None:
        raise refuse("EXEC without MULTI")
    commands, c.queue, watched, c.watched = c.queue, None, c.watched, {}
    if c.spoiled:
        raise Refused("EXECABORT Transaction discarded because of previous errors.")
    return run_all(c, watched, commands)


async def run_all(c: Connection, watched: dict[bytes, int], commands: list[list[bytes]]) -> bytes:
    """As one, but for scripts: they come after what stands before them, and before the rest."""
    parts = [list(part) for _, part in groupby(commands, lambda args: args[0].upper() in SCRIPTS)]
    if len(parts) <= 1:
        return await run_part(c, watched, commands)
    out: list[bytes] = []
    for part in parts:
        try:
            told = await run_part(c, {} if out else watched, part)
        except Refused:
            if out:  # a part is done
                raise ConnectionError from None
            raise
        if told[:2] in (b"*-", b"_\r"):
            return told
        out += pieces(told)
    return b"*%d\r\n%b" % (len(out), b"".join(out))


async def run_part(c: Connection, watched: dict[bytes, int], commands: list[list[bytes]]) -> bytes:
    """Those on keys as one; what is no matter of keys follows them, and takes its place in the answer."""
    plain = [args for args in commands if args[0].upper() in TABLE]
    told = await transact(c.door, c.context, watched, plain)
    if len(plain) == len(commands) or told[:2] in (b"*-", b"_\r"):
        return told
    rows = iter(pieces(told))
    out = []
    for args in commands:
        if args[0].upper() in TABLE:
            out.append(next(rows))
        else:
            reply = c.call(c.special[args[0].upper()], args)
            assert reply is not None
            out.append(await awaited(reply))
    return b"*%d\r\n%b" % (len(out), b"".join(out))
