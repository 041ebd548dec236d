"""The commands on any key, and on strings."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from types import MappingProxyType
from typing import Any
from zlib import crc32

from msgspec import msgpack

from tenfold.node.doors.redis.command import (
    OK,
    ending,
    fitting,
    increased,
    integer,
    number,
    options,
    refuse,
    stretch,
    summed,
)
from tenfold.node.doors.redis.space import NAMES, Refused, pack, unpack, weight

COMMANDS = MappingProxyType(
    {
        "generic": """COPY!~ DEL! DUMP~ EXISTS EXPIRE! EXPIREAT! EXPIRETIME MEMORY OBJECT PERSIST! PEXPIRE! PEXPIREAT! PEXPIRETIME PTTL RENAME!
            RENAMENX! RESTORE! TOUCH TTL TYPE UNLINK! _DUMP _RESTORE!""",
        "string": """APPEND! DECR! DECRBY! GET GETDEL! GETEX! GETRANGE GETSET! INCR! INCRBY! INCRBYFLOAT! MGET MSET! MSETNX! PSETEX! SET! SETEX!
            SETNX! SETRANGE! STRLEN""",
    }
)

ENDS = frozenset(("EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST"))


def DEL(s: Any, *keys: bytes) -> int:
    return sum(s.find(key) is not None and s.drop(key) for key in keys)


def EXISTS(s: Any, *keys: bytes) -> int:
    return sum(s.find(key) is not None for key in keys)


UNLINK, TOUCH = DEL, EXISTS


def TYPE(s: Any, key: bytes) -> str:
    value = s.find(key)
    return "none" if value is None else NAMES[type(value)]


def until(s: Any, key: bytes, end: int, words: tuple[bytes, ...]) -> int:
    found = options(words, NX=0, XX=0, GT=0, LT=0)
    if "NX" in found and len(found) > 1:
        raise refuse("NX and XX, GT or LT options at the same time are not compatible")
    if "GT" in found and "LT" in found:
        raise refuse("GT and LT options at the same time are not compatible")
    if s.find(key) is None:
        return 0
    old = s.end(key)
    if (
        ("NX" in found and old)
        or ("XX" in found and not old)
        or ("GT" in found and end <= (old or inf))
        or ("LT" in found and end >= (old or inf))
    ):
        return 0
    s.expire(key, end)
    return 1


def expiring(unit: str) -> Callable[..., int]:
    def expire(s: Any, key: bytes, time: bytes, *condition: bytes) -> int:
        return until(s, key, ending(s, unit, time), condition)

    return expire


EXPIRE, PEXPIRE = expiring("EX"), expiring("PX")
EXPIREAT, PEXPIREAT = expiring("EXAT"), expiring("PXAT")


def PTTL(s: Any, key: bytes) -> int:
    if s.find(key) is None:
        return -2
    end: int | None = s.end(key)
    return -1 if end is None else max(0, end - s.clock())


def TTL(s: Any, key: bytes) -> int:
    left = PTTL(s, key)
    return left if left < 0 else (left + 500) // 1000


def PEXPIRETIME(s: Any, key: bytes) -> int:
    return -2 if s.find(key) is None else int(s.end(key) or -1)


def EXPIRETIME(s: Any, key: bytes) -> int:
    end = PEXPIRETIME(s, key)
    return end if end < 0 else (end + 500) // 1000


def PERSIST(s: Any, key: bytes) -> int:
    if s.find(key) is None or s.end(key) is None:
        return 0
    s.expire(key, None)
    return 1


def RENAME(s: Any, key: bytes, key2: bytes) -> str:
    value = s.find(key)
    if value is None:
        raise refuse("no such key")
    end = s.end(key)
    s.drop(key)
    s.put(key2, value, end)
    return OK


def RENAMENX(s: Any, key: bytes, key2: bytes) -> int:
    if s.find(key) is None:
        raise refuse("no such key")
    return 0 if s.find(key2) is not None else int(RENAME(s, key, key2) == OK)


def COPY(s: Any, key: bytes, key2: bytes, *words: bytes) -> int:
    """Lacks DB."""
    found, value = options(words, REPLACE=0), s.find(key)
    if key == key2:
        raise refuse("source and destination objects are the same")
    if value is None or ("REPLACE" not in found and s.find(key2) is not None):
        return 0
    s.put(key2, type(value)(value), s.end(key))
    return 1


def DUMP(s: Any, key: bytes) -> Any:
    """Lacks Redis' own format: only a cluster of this kind can read it."""
    value = s.find(key)
    return None if value is None else (text := pack(value)) + b"%08x" % crc32(text)


def RESTORE(s: Any, key: bytes, ttl: bytes, dumped: bytes, *words: bytes) -> str:
    """Lacks IDLETIME and FREQ."""
    found, left, text = options(words, REPLACE=0, ABSTTL=0), integer(ttl), dumped[:-8]
    if left < 0:
        raise refuse("Invalid TTL value, must be >= 0")
    if "REPLACE" not in found and s.find(key) is not None:
        raise Refused("BUSYKEY Target key name already exists.")
    if b"%08x" % crc32(text) != dumped[-8:]:
        raise refuse("DUMP payload version or checksum are wrong")
    s.put(key, unpack(text), ending(s, "PXAT" if "ABSTTL" in found else "PX", ttl) if left else None)
    return OK


def OBJECT(s: Any, what: bytes, key: bytes) -> Any:
    """Lacks IDLETIME and FREQ."""
    value = s.find(key)
    if what.upper() not in (b"ENCODING", b"REFCOUNT"):
        raise refuse("OBJECT knows ENCODING and REFCOUNT alone")
    return None if value is None else 1 if what.upper() == b"REFCOUNT" else encoding(value)


def encoding(value: Any) -> bytes:
    """As Redis would keep it."""
    if type(value) is bytes:
        plain = len(value) < 21 and value.removeprefix(b"-").isdigit() and b"%d" % int(value) == value
        return b"int" if plain else b"embstr" if len(value) <= 44 else b"raw"
    large = {"list": b"quicklist", "zset": b"skiplist", "stream": b"stream"}.get(NAMES[type(value)], b"hashtable")
    return large if large == b"stream" or len(value) > 128 or max(map(len, value)) > 64 else b"listpack"


def MEMORY(s: Any, what: bytes, key: bytes, *words: bytes) -> int | None:
    """Lacks all but USAGE."""
    options(words, SAMPLES=1)
    if what.upper() != b"USAGE":
        raise refuse("MEMORY knows USAGE alone")
    return None if (value := s.find(key)) is None else weight(key, value)


def GET(s: Any, key: bytes) -> Any:
    return s.find(key, bytes)


def SET(s: Any, key: bytes, value: bytes, *words: bytes) -> Any:
    if not words:
        s.put(key, value)
        return OK
    found = options(words, {"NX", "XX"}, ENDS, NX=0, XX=0, GET=0, KEEPTTL=0, EX=1, PX=1, EXAT=1, PXAT=1)
    end = timed(s, found, "set")
    old = s.find(key, bytes if "GET" in found else None)
    if not (("NX" in found and old is not None) or ("XX" in found and old is None)):
        s.put(key, value, s.end(key) if "KEEPTTL" in found else end)
    elif "GET" not in found:
        return None
    return old if "GET" in found else OK


def timed(s: Any, found: dict[str, Any], command: str) -> int | None:
    for name in ("EX", "PX", "EXAT", "PXAT"):
        if name in found:
            if integer(found[name]) <= 0:
                raise refuse(f"invalid expire time in '{command}' command")
            return ending(s, name, found[name])
    return None


def SETNX(s: Any, key: bytes, value: bytes) -> int:
    return int(SET(s, key, value, b"NX") == OK)


def SETEX(s: Any, key: bytes, seconds: bytes, value: bytes) -> str:
    s.put(key, value, timed(s, {"EX": seconds}, "setex"))
    return OK


def PSETEX(s: Any, key: bytes, milliseconds: bytes, value: bytes) -> str:
    s.put(key, value, timed(s, {"PX": milliseconds}, "psetex"))
    return OK


def GETSET(s: Any, key: bytes, value: bytes) -> Any:
    return SET(s, key, value, b"GET")


def GETDEL(s: Any, key: bytes) -> Any:
    value = s.find(key, bytes)
    if value is not None:
        s.drop(key)
    return value


def GETEX(s: Any, key: bytes, *words: bytes) -> Any:
    found = options(words, ENDS, EX=1, PX=1, EXAT=1, PXAT=1, PERSIST=0)
    end, value = timed(s, found, "getex"), s.find(key, bytes)
    if value is not None and found:
        s.expire(key, end)
    return value


def MGET(s: Any, *keys: bytes) -> list[Any]:
    values = [s.find(key) for key in keys]
    return [value if type(value) is bytes else None for value in values]


def MSET(s: Any, *pairs: bytes) -> str:
    for key, value in zip(pairs[::2], pairs[1::2], strict=True):
        s.put(key, value)
    return OK


def MSETNX(s: Any, *pairs: bytes) -> int:
    return 0 if EXISTS(s, *pairs[::2]) else int(MSET(s, *pairs) == OK)


def APPEND(s: Any, key: bytes, value: bytes) -> int:
    old = s.find(key, bytes) or b""
    fitting(s, len(old) + len(value))
    s.keep(key, old + value)
    return len(old) + len(value)


def STRLEN(s: Any, key: bytes) -> int:
    return len(s.find(key, bytes) or b"")


def GETRANGE(s: Any, key: bytes, start: bytes, end: bytes) -> bytes:
    value: bytes = s.find(key, bytes) or b""
    return b"" if integer(end) < integer(start) < 0 else value[stretch(len(value), start, end)]


def SETRANGE(s: Any, key: bytes, offset: bytes, value: bytes) -> int:
    old, at = s.find(key, bytes) or b"", integer(offset)
    if at < 0:
        raise refuse("offset is out of range")
    if not value:
        return len(old)
    fitting(s, at + len(value))
    s.keep(key, b"".join((old[:at].ljust(at, b"\0"), value, old[at + len(value) :])))
    return max(len(old), at + len(value))


def held(s: Any, key: bytes, kind: Callable[[bytes], Any]) -> Any:
    """A number; nothing is 0, and an empty string is none."""
    value = s.find(key, bytes)
    return 0 if value is None else kind(value)


def INCRBY(s: Any, key: bytes, increment: bytes) -> int:
    value = increased(held(s, key, integer), integer(increment))
    s.keep(key, b"%d" % value)
    return value


def INCR(s: Any, key: bytes) -> int:
    return INCRBY(s, key, b"1")


def DECR(s: Any, key: bytes) -> int:
    return INCRBY(s, key, b"-1")


def DECRBY(s: Any, key: bytes, decrement: bytes) -> int:
    if integer(decrement) == -(1 << 63):
        raise refuse("decrement would overflow")
    return INCRBY(s, key, b"%d" % -integer(decrement))


def INCRBYFLOAT(s: Any, key: bytes, increment: bytes) -> bytes:
    s.keep(key, value := summed(held(s, key, number), increment))
    return value


def _DUMP(s: Any, key: bytes) -> Any:
    """A whole value, as nodes hand them to each other."""
    value = s.find(key)
    return None if value is None else msgpack.encode([s.end(key), pack(value)])


def _RESTORE(s: Any, key: bytes, packed: bytes) -> str:
    if packed:
        end, value = msgpack.decode(packed)
        s.put(key, unpack(value), end)
    else:
        s.drop(key)
    return OK
