"""The Redis commands on strings, including those that treat a string as a number.

`space.put` replaces a key's value and its expiry time, whereas `space.replace_value` keeps the expiry time.
"""

from collections.abc import Mapping, Sequence, Set
from types import MappingProxyType
from typing import NamedTuple

from tenfold.node.engines.cache.commands import long_double
from tenfold.node.engines.cache.commands.arguments import INT_MIN, Options, add_integers, integer, string_range
from tenfold.node.engines.cache.commands.generic import MILLISECOND_MS, SECOND_MS, expire_at, expiry_time
from tenfold.node.engines.cache.commands.spec import ALL_KEYS, KeyRange, command
from tenfold.node.engines.cache.errors import error, syntax_error, wrong_arity
from tenfold.node.engines.cache.memory.keyspace import Keyspace
from tenfold.node.engines.cache.resp import OK


class TimeFormat(NamedTuple):
    """How the number after an expiry option is read: its unit, and whether it is a Unix time or a duration."""

    unit_ms: int
    is_absolute: bool


TIME_FORMATS: Mapping[bytes, TimeFormat] = MappingProxyType(
    {
        b"EX": TimeFormat(SECOND_MS, is_absolute=False),
        b"PX": TimeFormat(MILLISECOND_MS, is_absolute=False),
        b"EXAT": TimeFormat(SECOND_MS, is_absolute=True),
        b"PXAT": TimeFormat(MILLISECOND_MS, is_absolute=True),
    }
)
TIMED_EXPIRY_OPTIONS = frozenset(TIME_FORMATS)
EXPIRY_OPTIONS = TIMED_EXPIRY_OPTIONS | {b"KEEPTTL", b"PERSIST"}
SET_OPTIONS = TIMED_EXPIRY_OPTIONS | {b"KEEPTTL", b"NX", b"XX", b"GET"}
GETEX_OPTIONS = TIMED_EXPIRY_OPTIONS | {b"PERSIST"}
KEYS_OF_PAIRS = KeyRange(1, -1, step=2)
"""Keys and values alternate in all arguments."""


def _parse_options(words: Sequence[bytes], allowed: Set[bytes]) -> dict[bytes, bytes]:
    """Return the options of SET or GETEX by name. A flag's value is empty.

    Raises a syntax error for an option that is not `allowed`, for two different expiry options, and for NX with XX.
    """
    parsed = {}
    options = Options(words)
    while (name := options.next_name()) is not None:
        if name not in allowed:
            raise syntax_error()
        parsed[name] = options.value() if name in TIMED_EXPIRY_OPTIONS else b""
    if len(parsed.keys() & EXPIRY_OPTIONS) > 1 or parsed.keys() >= {b"NX", b"XX"}:
        raise syntax_error()
    return parsed


def _parse_expiry(space: Keyspace, options: dict[bytes, bytes], name: str) -> int | None:
    """Return the expiry time that the options ask for as a Unix time in milliseconds, or None if they give no time.

    Raises RedisError if the time is not a positive integer or is out of range. `name` is the command, for the message.
    """
    timed_options = options.keys() & TIMED_EXPIRY_OPTIONS
    if not timed_options:
        return None
    (option,) = timed_options  # `_parse_options` allows only one.
    amount = integer(options[option])
    if amount <= 0:
        raise error(f"invalid expire time in '{name}' command")
    unit_ms, is_absolute = TIME_FORMATS[option]
    base_ms = 0 if is_absolute else space.ttl_start_ms()
    return expiry_time(amount, unit_ms, base_ms, name)


@command("GET")
def get(space: Keyspace, key: bytes) -> bytes | None:
    """Return the string of a key. Syntax: `GET key`."""
    return space.find(key, bytes)


@command("SET", write=True)
def set_value(space: Keyspace, key: bytes, value: bytes, *words: bytes) -> bytes | str | None:
    """Store a string under a key, replacing a value of any type.

    Syntax: `SET key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT seconds|PXAT milliseconds|KEEPTTL]`. NX
    writes only a new key, and XX only an existing one. GET returns the previous string.
    """
    if not words:
        space.put(key, value)
        return OK
    options = _parse_options(words, SET_OPTIONS)
    expiry_ms = _parse_expiry(space, options, "set")
    previous = space.find(key, bytes) if b"GET" in options else None
    if b"NX" in options or b"XX" in options or b"KEEPTTL" in options:
        # KEEPTTL needs this lookup too: it loads a persisted key's expiry time, and deletes a key that has expired.
        exists = space.find(key) is not None
        if b"XX" in options:  # The client has a newer value than a loader's, even if it is not stored.
            space.revoke_lease(key)
        if (b"NX" in options and exists) or (b"XX" in options and not exists):
            return previous  # Without GET, this is the null reply that means that nothing was stored.
    is_new = key not in space.data
    if b"KEEPTTL" in options:
        space.put_modified(key, value, space.expiry_ms(key))
    else:
        space.put(key, value, expiry_ms)
    if b"NX" in options or (is_new and expiry_ms is not None):
        space.report_claim(key, is_conditional=b"NX" in options)
    return previous if b"GET" in options else OK


@command("SETNX", write=True)
def setnx(space: Keyspace, key: bytes, value: bytes) -> int:
    """Store a string unless the key exists, and return 1 if it was stored. Syntax: `SETNX key value`."""
    if space.find(key) is not None:
        return 0
    space.put(key, value)
    space.report_claim(key)
    return 1


@command("SETEX", write=True)
def setex(space: Keyspace, key: bytes, seconds: bytes, value: bytes) -> str:
    """Store a string with a time to live in seconds. Syntax: `SETEX key seconds value`."""
    space.put(key, value, _parse_expiry(space, {b"EX": seconds}, "setex"))
    return OK


@command("PSETEX", write=True)
def psetex(space: Keyspace, key: bytes, milliseconds: bytes, value: bytes) -> str:
    """Store a string with a time to live in milliseconds. Syntax: `PSETEX key milliseconds value`."""
    space.put(key, value, _parse_expiry(space, {b"PX": milliseconds}, "psetex"))
    return OK


@command("GETSET", write=True)
def getset(space: Keyspace, key: bytes, value: bytes) -> bytes | None:
    """Store a string and return the previous one. Syntax: `GETSET key value`."""
    previous = space.find(key, bytes)
    space.put(key, value)
    return previous


@command("GETDEL", write=True)
def getdel(space: Keyspace, key: bytes) -> bytes | None:
    """Return a string and delete its key. Syntax: `GETDEL key`."""
    value = space.find(key, bytes)
    if value is not None:
        space.drop(key)
    else:
        space.revoke_lease(key)
    return value


@command("GETEX", write=True)
def getex(space: Keyspace, key: bytes, *words: bytes) -> bytes | None:
    """Return a string, and set or remove its expiry time.

    Syntax: `GETEX key [EX seconds|PX milliseconds|EXAT seconds|PXAT milliseconds|PERSIST]`.
    """
    options = _parse_options(words, GETEX_OPTIONS)
    value = space.find(key, bytes)
    if value is None:
        return None
    expiry_ms = _parse_expiry(space, options, "getex")
    if expiry_ms is not None:
        expire_at(space, key, expiry_ms)
    elif b"PERSIST" in options and space.expiry_ms(key) is not None:
        space.expire(key, None)
    return value


@command("MGET", keys=ALL_KEYS)
def mget(space: Keyspace, first: bytes, *more: bytes) -> list[bytes | None]:
    """Return the strings of several keys, with null for a key that holds none. Syntax: `MGET key...`."""
    values = [space.find(key) for key in (first, *more)]
    return [value if isinstance(value, bytes) else None for value in values]


@command("MSET", keys=KEYS_OF_PAIRS, write=True)
def mset(space: Keyspace, key: bytes, value: bytes, *more: bytes) -> str:
    """Store several strings. Syntax: `MSET key value [key value...]`."""
    if len(more) % 2:
        raise wrong_arity("MSET")
    space.put(key, value)
    for other_key, other_value in zip(more[::2], more[1::2], strict=True):
        space.put(other_key, other_value)
    return OK


@command("MSETNX", keys=KEYS_OF_PAIRS, write=True)
def msetnx(space: Keyspace, key: bytes, value: bytes, *more: bytes) -> int:
    """Store several strings only if none of the keys exists. Syntax: `MSETNX key value [key value...]`."""
    if len(more) % 2:
        raise wrong_arity("MSETNX")
    if any(space.find(name) is not None for name in (key, *more[::2])):
        return 0
    mset.function(space, key, value, *more)
    return 1


@command("APPEND", write=True)
def append(space: Keyspace, key: bytes, suffix: bytes) -> int:
    """Append to a string and return its new length. Syntax: `APPEND key suffix`."""
    value = space.find(key, bytes) or b""
    space.check_string_size(len(value) + len(suffix))
    space.replace_value(key, value + suffix)
    return len(value) + len(suffix)


@command("STRLEN")
def strlen(space: Keyspace, key: bytes) -> int:
    """Return the length of a string in bytes. Syntax: `STRLEN key`."""
    return len(space.find(key, bytes) or b"")


@command("GETRANGE")
def getrange(space: Keyspace, key: bytes, start: bytes, end: bytes) -> bytes:
    """Return the bytes between two offsets, inclusive. Syntax: `GETRANGE key start end`."""
    first = integer(start)
    last = integer(end)
    value = space.find(key, bytes) or b""
    if last < first < 0:  # The range is empty, even if both indexes lie before the first byte.
        return b""
    return value[string_range(len(value), first, last)]


@command("SUBSTR")
def substr(space: Keyspace, key: bytes, start: bytes, end: bytes) -> object:
    """Return a part of a string, exactly as GETRANGE does. Syntax: `SUBSTR key start end`."""
    return getrange.function(space, key, start, end)


@command("SETRANGE", write=True)
def setrange(space: Keyspace, key: bytes, offset: bytes, patch: bytes) -> int:
    """Overwrite a part of a string and return its new length. Syntax: `SETRANGE key offset value`."""
    start = integer(offset)
    if start < 0:
        raise error("offset is out of range")
    value = space.find(key, bytes) or b""
    if not patch:
        return len(value)
    space.check_string_size(start + len(patch))
    before = value[:start].ljust(start, b"\0")
    after = value[start + len(patch) :]
    space.replace_value(key, b"".join((before, patch, after)))
    return max(len(value), start + len(patch))


def _increment(space: Keyspace, key: bytes, increment: int) -> int:
    """Add to the integer that a key holds, and return the sum. A missing key counts as 0."""
    value = space.find(key, bytes)
    total = add_integers(0 if value is None else integer(value), increment)
    space.replace_value(key, b"%d" % total)
    return total


@command("INCR", write=True)
def incr(space: Keyspace, key: bytes) -> int:
    """Add 1 to an integer and return the result. Syntax: `INCR key`."""
    return _increment(space, key, 1)


@command("DECR", write=True)
def decr(space: Keyspace, key: bytes) -> int:
    """Subtract 1 from an integer and return the result. Syntax: `DECR key`."""
    return _increment(space, key, -1)


@command("INCRBY", write=True)
def incrby(space: Keyspace, key: bytes, increment: bytes) -> int:
    """Add to an integer and return the result. Syntax: `INCRBY key increment`."""
    return _increment(space, key, integer(increment))


@command("DECRBY", write=True)
def decrby(space: Keyspace, key: bytes, decrement: bytes) -> int:
    """Subtract from an integer and return the result. Syntax: `DECRBY key decrement`."""
    amount = integer(decrement)
    if amount == INT_MIN:  # Its negation does not fit into 64 bits.
        raise error("decrement would overflow")
    return _increment(space, key, -amount)


@command("INCRBYFLOAT", write=True)
def incrbyfloat(space: Keyspace, key: bytes, increment: bytes) -> bytes:
    """Add to a decimal number and return the result. Syntax: `INCRBYFLOAT key increment`."""
    value = space.find(key, bytes)
    # Redis computes with C's `long double`, so a Python float would give other digits.
    current = long_double.parse(b"0" if value is None else value)
    total = long_double.add(current, long_double.parse(increment))
    space.replace_value(key, total)
    return total
