"""The commands on hashes, lists and sets. What becomes empty is dropped by who called."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import compress, islice
from itertools import count as count_up
from math import isnan, nan
from types import MappingProxyType
from typing import Any

from tenfold.node.doors.redis.command import (
    OK,
    capped,
    count_of,
    drawn,
    first_of,
    increased,
    integer,
    number,
    numbered,
    one_of,
    options,
    paged,
    part,
    refuse,
    stored,
    summed,
)
from tenfold.node.doors.redis.space import Sorted, ordered

COMMANDS = MappingProxyType(
    {
        "hash": "HDEL! HEXISTS HGET HGETALL HINCRBY! HINCRBYFLOAT! HKEYS HLEN HMGET HMSET! HRANDFIELD HSCAN~ HSET! HSETNX! HSTRLEN HVALS",
        "list": "LINDEX LINSERT! LLEN LMOVE! LMPOP! LPOP! LPOS LPUSH! LPUSHX! LRANGE LREM! LSET! LTRIM! RPOP! RPOPLPUSH! RPUSH! RPUSHX!",
        "set": """SADD! SCARD SDIFFSTORE!~ SDIFF~ SINTERCARD~ SINTERSTORE!~ SINTER~ SISMEMBER SMEMBERS SMISMEMBER SMOVE! SPOP! SRANDMEMBER
            SREM! SSCAN~ SUNIONSTORE!~ SUNION~""",
        "generic": "SORT_RO~ SORT~",
    }
)

NEAR = 100
"""So far from its end an element leaves a list in place; in the store only the last one, since the others move."""
LPOS_DEFAULTS = (("RANK", b"1"), ("COUNT", b"1"), ("MAXLEN", b"0"))


def HSET(s: Any, key: bytes, field: bytes, value: bytes, *more: bytes) -> int:
    if len(more) % 2:
        raise refuse("wrong number of arguments for 'hset' command")
    rows = s.made(key, dict)
    before = len(rows)
    rows[field] = value
    rows.update(zip(more[::2], more[1::2], strict=True))
    return len(rows) - before


def HMSET(s: Any, key: bytes, field: bytes, value: bytes, *more: bytes) -> str:
    HSET(s, key, field, value, *more)
    return OK


def HSETNX(s: Any, key: bytes, field: bytes, value: bytes) -> int:
    return 0 if HEXISTS(s, key, field) else HSET(s, key, field, value)


def HGET(s: Any, key: bytes, field: bytes) -> Any:
    return (s.find(key, dict) or {}).get(field)


def HMGET(s: Any, key: bytes, field: bytes, *fields: bytes) -> list[Any]:
    return list(map((s.find(key, dict) or {}).get, (field, *fields)))


def HGETALL(s: Any, key: bytes) -> dict[bytes, bytes]:
    return s.find(key, dict) or {}


def HDEL(s: Any, key: bytes, field: bytes, *fields: bytes) -> int:
    rows = s.find(key, dict) or {}
    return sum(rows.pop(each, None) is not None for each in (field, *fields))


def HEXISTS(s: Any, key: bytes, field: bytes) -> int:
    return int(field in (s.find(key, dict) or ()))


def HSTRLEN(s: Any, key: bytes, field: bytes) -> int:
    return len(HGET(s, key, field) or b"")


def HINCRBY(s: Any, key: bytes, field: bytes, increment: bytes) -> int:
    rows = s.made(key, dict)
    value = increased(integer(rows.get(field, b"0"), "ERR hash value is not an integer"), integer(increment))
    rows[field] = b"%d" % value
    return value


def HINCRBYFLOAT(s: Any, key: bytes, field: bytes, increment: bytes) -> bytes:
    rows = s.made(key, dict)
    value = rows[field] = summed(number(rows.get(field, b"0"), "hash value is not a float"), increment)
    return value


def HKEYS(s: Any, key: bytes) -> list[bytes]:
    return list(s.find(key, dict) or ())


def HVALS(s: Any, key: bytes) -> list[bytes]:
    return list((s.find(key, dict) or {}).values())


def HLEN(s: Any, key: bytes) -> int:
    return len(s.find(key, dict) or ())


def HRANDFIELD(s: Any, key: bytes, count: bytes | None = None, *words: bytes) -> Any:
    return drawn(s.find(key, dict) or {}, count, words, "WITHVALUES")


def HSCAN(s: Any, key: bytes, cursor: bytes, *words: bytes) -> list[Any]:
    return paged((s.find(key, dict) or {}).items(), cursor, words)


def LPUSH(s: Any, key: bytes, value: bytes, *values: bytes) -> int:
    rows = s.made(key, deque)
    rows.appendleft(value)
    rows.extendleft(values)
    return len(rows)


def RPUSH(s: Any, key: bytes, value: bytes, *values: bytes) -> int:
    rows = s.made(key, deque)
    rows.append(value)
    rows.extend(values)
    return len(rows)


def LPUSHX(s: Any, key: bytes, value: bytes, *values: bytes) -> int:
    return LPUSH(s, key, value, *values) if s.find(key, deque) else 0


def RPUSHX(s: Any, key: bytes, value: bytes, *values: bytes) -> int:
    return RPUSH(s, key, value, *values) if s.find(key, deque) else 0


def popping(take: Callable[[deque[bytes]], bytes]) -> Callable[..., Any]:
    def pop(s: Any, key: bytes, count: bytes | None = None) -> Any:
        most, rows = count_of(count), s.find(key, deque)
        if rows is None:
            return None
        return take(rows) if count is None else [take(rows) for _ in range(min(len(rows), most))]

    return pop


LPOP, RPOP = popping(deque.popleft), popping(deque.pop)


def LMPOP(s: Any, counted: bytes, *words: bytes) -> Any:
    return first_of(s, counted, words, LEFT=LPOP, RIGHT=RPOP)


def LMOVE(s: Any, key: bytes, key2: bytes, whence: bytes, whither: bytes) -> Any:
    left, to_left = (one_of(each, b"LEFT", b"RIGHT") == b"LEFT" for each in (whence, whither))
    if s.find(key, deque) is None:
        return None
    s.find(key2, deque)
    value = (LPOP if left else RPOP)(s, key)
    (LPUSH if to_left else RPUSH)(s, key2, value)
    return value


def RPOPLPUSH(s: Any, key: bytes, key2: bytes) -> Any:
    return LMOVE(s, key, key2, b"RIGHT", b"LEFT")


def LLEN(s: Any, key: bytes) -> int:
    return len(s.find(key, deque) or ())


def LRANGE(s: Any, key: bytes, start: bytes, stop: bytes) -> list[bytes]:
    rows = s.find(key, deque) or ()
    place = part(len(rows), start, stop)
    if place.start <= len(rows) - place.stop:
        return list(islice(rows, place.start, place.stop))
    return list(islice(reversed(rows), len(rows) - place.stop, max(0, len(rows) - place.start)))[::-1]


def LINDEX(s: Any, key: bytes, index: bytes) -> Any:
    rows, at = s.find(key, deque) or (), integer(index)
    return rows[at] if -len(rows) <= at < len(rows) else None


def LSET(s: Any, key: bytes, index: bytes, value: bytes) -> str:
    if LINDEX(s, key, index) is None:
        raise refuse("index out of range" if s.find(key) else "no such key")
    s.find(key)[integer(index)] = value
    return OK


def LREM(s: Any, key: bytes, count: bytes, value: bytes) -> int:
    rows, most = s.find(key, deque) or deque(), integer(count)
    near = list(islice(rows if most > 0 else reversed(rows), NEAR if s.plain else 1))
    if abs(most) == 1 and value in near:
        del rows[near.index(value) if most > 0 else ~near.index(value)]
        return 1
    step = 1 if most < 0 else -1  # from the end at which equal ones stay
    stays = bytes(map(value.__ne__, rows))[::step]  # for each element
    gone = min(stays.count(0), abs(most) or len(rows))
    if gone:
        s.keep(key, deque(compress(rows, stays.replace(b"\0", b"\1", stays.count(0) - gone)[::step])))
    return gone


def LTRIM(s: Any, key: bytes, start: bytes, stop: bytes) -> str:
    rows = s.find(key, deque) or deque()
    kept = part(len(rows), start, stop)
    if rows and 2 * (kept.stop - kept.start) < len(rows):
        s.keep(key, deque(LRANGE(s, key, start, stop)))
    elif rows:
        for pop in [rows.pop] * (len(rows) - kept.stop) + [rows.popleft] * kept.start:
            pop()
    return OK


def LINSERT(s: Any, key: bytes, where: bytes, pivot: bytes, value: bytes) -> int:
    after, rows = one_of(where, b"BEFORE", b"AFTER") == b"AFTER", s.find(key, deque)
    if not rows or pivot not in rows:
        return -1 if rows else 0
    fresh = rows.copy()  # the store compares
    fresh.insert(rows.index(pivot) + after, value)
    s.keep(key, fresh)
    return len(fresh)


def LPOS(s: Any, key: bytes, value: bytes, *words: bytes) -> Any:
    found = options(words, RANK=1, COUNT=1, MAXLEN=1)
    rank, count, most = (integer(found.get(name, default)) for name, default in LPOS_DEFAULTS)
    if not rank:
        raise refuse("RANK can't be zero: use 1 to start from the first match, 2 from the second, or -1 from the last")
    if count < 0 or most < 0:
        raise refuse(f"{'COUNT' if count < 0 else 'MAXLEN'} can't be negative")
    rows = s.find(key, deque) or ()
    order, numbers = (rows, count_up()) if rank > 0 else (reversed(rows), count_up(len(rows) - 1, -1))
    places = compress(numbers, map(value.__eq__, islice(order, most or None)))
    chosen = list(islice(places, abs(rank) - 1, abs(rank) - 1 + count if count else None))
    return chosen if "COUNT" in found else next(iter(chosen), None)


def SADD(s: Any, key: bytes, member: bytes, *members: bytes) -> int:
    rows = s.made(key, set)
    before = len(rows)
    rows.add(member)
    rows.update(members)
    return len(rows) - before


def SREM(s: Any, key: bytes, member: bytes, *members: bytes) -> int:
    rows = s.find(key, set) or set()
    before = len(rows)
    rows.difference_update((member, *members))
    return before - len(rows)


def SMEMBERS(s: Any, key: bytes) -> set[bytes]:
    return s.find(key, set) or set()


def SISMEMBER(s: Any, key: bytes, member: bytes) -> int:
    return int(member in (s.find(key, set) or ()))


def SMISMEMBER(s: Any, key: bytes, member: bytes, *members: bytes) -> list[int]:
    rows = s.find(key, set) or ()
    return [int(each in rows) for each in (member, *members)]


def SCARD(s: Any, key: bytes) -> int:
    return len(s.find(key, set) or ())


def SPOP(s: Any, key: bytes, count: bytes | None = None) -> Any:
    most, rows = count_of(count), s.find(key, set) or set()
    taken = {rows.pop() for _ in range(min(len(rows), most))}
    return taken if count is not None else next(iter(taken), None)


def SRANDMEMBER(s: Any, key: bytes, count: bytes | None = None) -> Any:
    return drawn(s.find(key, set) or (), count)


def SMOVE(s: Any, key: bytes, key2: bytes, member: bytes) -> int:
    if s.find(key, set) is None:
        return 0
    s.find(key2, set)
    if not SREM(s, key, member):
        return 0
    SADD(s, key2, member)
    return 1


def joining(join: Callable[..., set[bytes]]) -> tuple[Callable[..., set[bytes]], Callable[..., int]]:
    """The command that tells what sets are together, and the one that keeps it."""

    def tell(s: Any, *keys: bytes) -> set[bytes]:
        return join(*(s.find(key, set) or set() for key in keys))

    def keep(s: Any, key: bytes, *keys: bytes) -> int:
        return stored(s, key, tell(s, *keys))

    return tell, keep


SINTER, SINTERSTORE = joining(set.intersection)
SUNION, SUNIONSTORE = joining(set.union)
SDIFF, SDIFFSTORE = joining(set.difference)


def SINTERCARD(s: Any, counted: bytes, *words: bytes) -> int:
    keys, rest = numbered(counted, words)
    return capped(len(SINTER(s, *keys)), rest)


def SSCAN(s: Any, key: bytes, cursor: bytes, *words: bytes) -> list[Any]:
    return paged(s.find(key, set) or (), cursor, words, pairs=False)


def SORT(s: Any, key: bytes, *words: bytes) -> list[bytes]:
    """Lacks STORE, and patterns of other keys: BY knows `nosort`, GET `#`."""
    found, value = options(words, {"ASC", "DESC"}, ASC=0, DESC=0, ALPHA=0, LIMIT=2, BY=1, GET=1), s.find(key)
    if b"*" in found.get("BY", b"") or found.get("GET", b"#") != b"#":
        raise refuse("SORT knows no patterns of other keys")
    if not isinstance(value, deque | set | Sorted):
        s.find(key, deque)
    rows = [member for _, member in value.order] if isinstance(value, Sorted) else list(value or ())
    if "BY" not in found:
        try:
            scores = {} if "ALPHA" in found else {each: float(each or b"0") for each in rows}
        except ValueError:
            scores = {b"": nan}
        if any(map(isnan, scores.values())):
            raise refuse("One or more scores can't be converted into double")
        rows = ordered(rows, scores) if scores else sorted(rows)
        rows = rows[:: -1 if "DESC" in found else 1]
    start, count = map(integer, found.get("LIMIT", (b"0", b"-1")))
    return rows[max(0, start) :][: None if count < 0 else count]


def SORT_RO(s: Any, key: bytes, *words: bytes) -> list[bytes]:
    """Lacks patterns of other keys."""
    return SORT(s, key, *words)
