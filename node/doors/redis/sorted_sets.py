"""The commands on sorted sets; and those on streams that job queues write their results with."""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping
from itertools import dropwhile, islice, takewhile
from types import MappingProxyType
from typing import Any

from tenfold.node.doors.redis.command import (
    Pairs,
    Scored,
    capped,
    count_of,
    drawn,
    first_of,
    integer,
    number,
    numbered,
    one_of,
    options,
    paged,
    part,
    refuse,
    stored,
    syntax,
    told,
)
from tenfold.node.doors.redis.space import Sorted, Stream

COMMANDS = MappingProxyType(
    {
        "sorted-set": """ZADD! ZCARD ZCOUNT ZDIFFSTORE!~ ZDIFF~ ZINCRBY! ZINTERCARD~ ZINTERSTORE!~ ZINTER~ ZLEXCOUNT ZMPOP! ZMSCORE ZPOPMAX! ZPOPMIN!
            ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE!~ ZRANK ZREM! ZREMRANGEBYLEX! ZREMRANGEBYRANK! ZREMRANGEBYSCORE!
            ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN~ ZSCORE ZUNIONSTORE!~ ZUNION~""",
        "stream": "XADD! XDEL! XLEN XRANGE XREVRANGE XTRIM!",
    }
)

FLAGS = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
LAST = 1 << 63


def ZADD(s: Any, key: bytes, *words: bytes) -> Any:
    at = next((at for at, word in enumerate(words) if word.upper() not in FLAGS), len(words))
    flags, rest = {word.upper() for word in words[:at]}, words[at:]
    joined = b"INCR" in flags
    if len(rest) % 2 or not rest:
        raise syntax()
    if flags >= {b"NX", b"XX"}:
        raise refuse("XX and NX options at the same time are not compatible")
    if len(flags & {b"NX", b"GT", b"LT"}) > 1:
        raise refuse("GT, LT, and/or NX options at the same time are not compatible")
    if joined and len(rest) > 2:
        raise refuse("INCR option supports a single increment-element pair")
    scores = list(map(number, rest[::2]))
    rows, added, changed, told_score = s.made(key, Sorted), 0, 0, None
    for score, member in zip(scores, rest[1::2], strict=True):
        old = rows.get(member)
        if joined:
            score = number(b"%r" % (score + (old or 0)), "resulting score is not a number (NaN)")
        if (b"NX" in flags and old is not None) or (b"XX" in flags and old is None):
            continue
        if old is not None and ((b"GT" in flags and score <= old) or (b"LT" in flags and score >= old)):
            continue
        added, changed, told_score = added + (old is None), changed + (old != score), score
        if old != score:
            rows.put(member, score)
    return told_score if joined else changed if b"CH" in flags else added


def ZINCRBY(s: Any, key: bytes, increment: bytes, member: bytes) -> float:
    return float(ZADD(s, key, b"INCR", increment, member))


def ZREM(s: Any, key: bytes, member: bytes, *members: bytes) -> int:
    rows = s.find(key, Sorted) or Sorted()
    return sum(rows.take(each) is not None for each in (member, *members))


def ZSCORE(s: Any, key: bytes, member: bytes) -> float | None:
    return (s.find(key, Sorted) or {}).get(member)


def ZMSCORE(s: Any, key: bytes, member: bytes, *members: bytes) -> list[float | None]:
    return list(map((s.find(key, Sorted) or {}).get, (member, *members)))


def ZCARD(s: Any, key: bytes) -> int:
    return len(s.find(key, Sorted) or ())


def ranking(*, last: bool) -> Callable[..., Any]:
    def tell(s: Any, key: bytes, member: bytes, *words: bytes) -> Any:
        scored, rows = options(words, WITHSCORE=0), s.find(key, Sorted)
        if rows is None or member not in rows:
            return None
        rank = bisect_left(rows.order, (rows[member], member))
        rank = len(rows) - 1 - rank if last else rank
        return [rank, rows[member]] if scored else rank

    return tell


ZRANK, ZREVRANK = ranking(last=False), ranking(last=True)


def edge(text: bytes, lex: bool) -> tuple[Any, bool]:
    """Where a range begins or ends, and whether that itself is left out."""
    if not lex:
        return number(text.removeprefix(b"("), "min or max is not a float"), text[:1] == b"("
    if text in (b"-", b"+"):
        return (0 if text == b"-" else 2, b""), False
    if text[:1] not in (b"[", b"("):
        raise refuse("min or max not valid string range item")
    return (1, text[1:]), text[:1] == b"("


def in_order(s: Any, key: bytes) -> list[tuple[float, bytes]]:
    held = s.find(key, Sorted)
    return [] if held is None else held.order


def between(s: Any, key: bytes, low: bytes, high: bytes, *, lex: bool = False) -> slice:
    """Where those are: by scores; `lex`: by the members, whose scores are all the same."""
    (first, above), (last, below), order = edge(low, lex), edge(high, lex), in_order(s, key)

    def place(end: Any, beyond: bool) -> int:
        """Of the first one after the end, or at it if it is `beyond`."""
        return bisect_left(
            order, 1, key=lambda row: (at := (1, row[1]) if lex else row[0]) > end or (beyond and at == end)
        )

    start = place(first, not above)
    return slice(start, max(start, place(last, below)))


def listed(rows: list[tuple[float, bytes]], found: dict[str, Any]) -> Any:
    return Scored(rows) if "WITHSCORES" in found else [row[1] for row in rows]


def ranged(s: Any, key: bytes, chosen: slice, found: dict[str, Any]) -> Any:
    """With REV from the last one on."""
    low, high, back = chosen.start, chosen.stop, "REV" in found
    if "LIMIT" in found:
        skipped, most = map(integer, found["LIMIT"])
        first = high - low if skipped < 0 else min(skipped, high - low)
        last = high - low if most < 0 else min(first + most, high - low)
        low, high = (high - last, high - first) if back else (low + first, low + last)
    rows = in_order(s, key)[low:high]
    if back:
        rows.reverse()
    return listed(rows, found)


def taken(s: Any, key: bytes, chosen: slice) -> list[tuple[float, bytes]]:
    """Out of the set, in one go: they stand together."""
    held = s.find(key, Sorted) or Sorted()
    rows = held.order[chosen]
    del held.order[chosen]
    deque(map(held.__delitem__, [member for _, member in rows]), 0)  # a loop would take long
    return rows


def ZRANGE(s: Any, key: bytes, start: bytes, stop: bytes, *words: bytes) -> Any:
    found = options(words, {"BYSCORE", "BYLEX"}, WITHSCORES=0, LIMIT=2, REV=0, BYSCORE=0, BYLEX=0)
    if "BYSCORE" in found or "BYLEX" in found:
        low, high = (stop, start) if "REV" in found else (start, stop)
        return ranged(s, key, between(s, key, low, high, lex="BYLEX" in found), found)
    if "LIMIT" in found:
        raise refuse("syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    chosen = part(size := len(in_order(s, key)), start, stop)
    return ranged(s, key, slice(size - chosen.stop, max(0, size - chosen.start)) if "REV" in found else chosen, found)


def ZRANGESTORE(s: Any, key: bytes, key2: bytes, start: bytes, stop: bytes, *words: bytes) -> int:
    rows = ZRANGE(s, key2, start, stop, *words, b"WITHSCORES")
    return stored(s, key, Sorted({member: score for score, member in rows}))


def ranging(*meant: bytes, **allowed: int) -> Callable[..., Any]:
    """A command that is ZRANGE with the words `meant`."""

    def tell(s: Any, key: bytes, first: bytes, last: bytes, *words: bytes) -> Any:
        options(words, **allowed)
        return ZRANGE(s, key, first, last, *meant, *words)

    return tell


ZREVRANGE = ranging(b"REV", WITHSCORES=0)
ZRANGEBYSCORE = ranging(b"BYSCORE", WITHSCORES=0, LIMIT=2)
ZREVRANGEBYSCORE = ranging(b"BYSCORE", b"REV", WITHSCORES=0, LIMIT=2)
ZRANGEBYLEX = ranging(b"BYLEX", LIMIT=2)
ZREVRANGEBYLEX = ranging(b"BYLEX", b"REV", LIMIT=2)


def spanning(*, lex: bool) -> tuple[Callable[..., int], Callable[..., int]]:
    """The command that counts a range, and the one that takes it away."""

    def count(s: Any, key: bytes, low: bytes, high: bytes) -> int:
        chosen = between(s, key, low, high, lex=lex)
        return int(chosen.stop - chosen.start)

    def take(s: Any, key: bytes, low: bytes, high: bytes) -> int:
        return len(taken(s, key, between(s, key, low, high, lex=lex)))

    return count, take


ZCOUNT, ZREMRANGEBYSCORE = spanning(lex=False)
ZLEXCOUNT, ZREMRANGEBYLEX = spanning(lex=True)


def ZREMRANGEBYRANK(s: Any, key: bytes, start: bytes, stop: bytes) -> int:
    return len(taken(s, key, part(len(in_order(s, key)), start, stop)))


def popped(s: Any, key: bytes, count: bytes | None, *, last: bool) -> Any:
    most, size = count_of(count), len(in_order(s, key))
    rows = taken(s, key, slice(max(0, size - most), size) if last else slice(0, most))
    pairs = Pairs((member, score) for score, member in (reversed(rows) if last else rows))
    return pairs if count is not None else [one for pair in pairs for one in pair]


def ZPOPMIN(s: Any, key: bytes, count: bytes | None = None) -> Any:
    return popped(s, key, count, last=False)


def ZPOPMAX(s: Any, key: bytes, count: bytes | None = None) -> Any:
    return popped(s, key, count, last=True)


def ZMPOP(s: Any, counted: bytes, *words: bytes) -> Any:
    return first_of(s, counted, words, MIN=ZPOPMIN, MAX=ZPOPMAX)


def ZRANDMEMBER(s: Any, key: bytes, count: bytes | None = None, *words: bytes) -> Any:
    return drawn(s.find(key, Sorted) or {}, count, words, "WITHSCORES")


def scores(s: Any, key: bytes) -> dict[bytes, float]:
    """Members of a plain set count 1 each."""
    value = s.find(key)
    return dict.fromkeys(value, 1.0) if type(value) is set else s.find(key, Sorted) or {}


def added(one: float, other: float) -> float:
    return 0.0 if (total := one + other) != total else total


JOINS: Mapping[bytes, Callable[[float, float], float]] = MappingProxyType({b"SUM": added, b"MIN": min, b"MAX": max})


def combined(
    s: Any, counted: bytes, words: tuple[bytes, ...], among: Callable[..., set[bytes]], into: bytes | None = None
) -> Any:
    """Of several sets the members that `among` them count, with what all say of each. Told, or kept as a key."""
    keys, rest = numbered(counted, words)
    found = options(rest, WEIGHTS=len(keys), AGGREGATE=1, WITHSCORES=0)
    given = found.get("WEIGHTS", [b"1"] * len(keys))
    weights = [number(each, "weight value is not a float") for each in ([given] if type(given) is bytes else given)]
    join = JOINS[one_of(found.get("AGGREGATE", b"SUM"), *JOINS)]
    sets, total = [scores(s, key) for key in keys], dict[bytes, float]()
    chosen = among(*map(set, sets))
    for rows, weight in zip(sets, weights, strict=True):
        for member in rows if among is set.union else chosen & rows.keys():
            score = rows[member] * weight
            if score != score:  # endless, and counts for nothing
                score = 0.0
            total[member] = join(total[member], score) if member in total else score
    return listed(Sorted(total).order, found) if into is None else stored(s, into, Sorted(total))


def combining(among: Callable[..., set[bytes]]) -> tuple[Callable[..., Any], Callable[..., int]]:
    """The command that tells it, and the one that keeps it."""

    def tell(s: Any, counted: bytes, *words: bytes) -> Any:
        return combined(s, counted, words, among)

    def keep(s: Any, key: bytes, counted: bytes, *words: bytes) -> int:
        return int(combined(s, counted, words, among, key))

    return tell, keep


ZUNION, ZUNIONSTORE = combining(set.union)
ZINTER, ZINTERSTORE = combining(set.intersection)
ZDIFF, ZDIFFSTORE = combining(set.difference)


def ZINTERCARD(s: Any, counted: bytes, *words: bytes) -> int:
    keys, rest = numbered(counted, words)
    return capped(len(set.intersection(*(set(scores(s, key)) for key in keys))), rest)


def ZSCAN(s: Any, key: bytes, cursor: bytes, *words: bytes) -> list[Any]:
    return paged([(member, told(score)) for member, score in (s.find(key, Sorted) or {}).items()], cursor, words)


def mark(text: bytes, last: int = 0) -> tuple[int, int]:
    """An entry's id, as `milliseconds-number`."""
    if text in (b"-", b"+"):
        return (0, 0) if text == b"-" else (LAST, 0)
    first, _, second = text.partition(b"-")
    return integer(first), integer(second) if second else last


def shortened(rows: Stream, words: tuple[bytes, ...]) -> tuple[int, tuple[bytes, ...]]:
    """Lets the oldest entries go as `MAXLEN ~ 10` or `MINID 5-0` says; how many, and what follows these words."""
    if b"".join(words[:1]).upper() not in (b"MAXLEN", b"MINID"):
        return 0, words
    at = 2 if words[1:2] in ((b"~",), (b"=",)) else 1
    given, rest = b"".join(words[at : at + 1]), words[at + 1 :]
    if b"".join(rest[:1]).upper() == b"LIMIT":
        rest = rest[2:]
    if words[0].upper() == b"MAXLEN":
        gone = list(islice(rows, max(0, len(rows) - count_of(given))))
    else:
        least = mark(given)
        gone = list(takewhile(lambda each: each < least, rows))
    for each in gone:
        del rows[each]
    return len(gone), rest


def XADD(s: Any, key: bytes, *words: bytes) -> bytes:
    """Lacks NOMKSTREAM."""
    rest = shortened(Stream(), words)[1]
    if len(rest) < 3 or not len(rest) % 2:
        raise refuse("wrong number of arguments for 'xadd' command")
    given, next_one = rest[0], rest[0].endswith(b"-*")
    at = (0, 0) if given == b"*" else mark(given.removesuffix(b"-*"))
    rows = s.made(key, Stream)
    last = next(reversed(rows), (0, 0))
    if given == b"*":
        at = max((s.clock(), 0), (last[0], last[1] + 1))
    elif next_one and at[0] == last[0]:
        at = (last[0], last[1] + 1)
    if at <= last:
        raise refuse("The ID specified in XADD is equal or smaller than the target stream top item")
    rows[at] = list(rest[1:])
    shortened(rows, words)
    return b"%d-%d" % at


def XTRIM(s: Any, key: bytes, *words: bytes) -> int:
    """Lacks empty streams: the key goes with the last entry."""
    if len(words) < 2 or shortened(Stream(), words)[1]:
        raise syntax()
    return shortened(s.find(key, Stream) or Stream(), words)[0]


def XRANGE(s: Any, key: bytes, start: bytes, end: bytes, *words: bytes) -> list[Any]:
    return entries(s, key, start, end, words, 1)


def XREVRANGE(s: Any, key: bytes, end: bytes, start: bytes, *words: bytes) -> list[Any]:
    return entries(s, key, start, end, words, -1)


def entries(s: Any, key: bytes, start: bytes, end: bytes, words: tuple[bytes, ...], step: int) -> list[Any]:
    """Looked for from the end that is nearer to those who ask: the first, or else the latest."""
    low, high = mark(start.removeprefix(b"(")), mark(end.removeprefix(b"("), LAST)
    if start[:1] == b"(":
        low = low[0], low[1] + 1
    if end[:1] == b"(":
        high = high[0], high[1] - 1
    given = options(words, COUNT=1).get("COUNT")
    most, rows = None if given is None else count_of(given), s.find(key, Stream) or Stream()
    if step > 0 and low <= next(iter(rows), low):
        found = list(islice(takewhile(lambda row: row[0] <= high, rows.items()), most))
    else:
        late = dropwhile(lambda row: row[0] > high, reversed(rows.items()))
        found = list(islice(takewhile(lambda row: row[0] >= low, late), most if step < 0 else None))
        found = found if step < 0 else found[::-1][:most]
    return [[b"%d-%d" % at, row] for at, row in found]


def XLEN(s: Any, key: bytes) -> int:
    return len(s.find(key, Stream) or ())


def XDEL(s: Any, key: bytes, id: bytes, *ids: bytes) -> int:
    """Lacks empty streams, and a memory of the newest id once that is deleted."""
    marks = [mark(each) for each in (id, *ids)]
    rows = s.find(key, Stream) or {}
    return sum(rows.pop(each, None) is not None for each in marks)
