"""Long containers in the store: an element a row, so that a change costs what it changes and not what is there.

    users/jobs                    names a number, and what kind of container it is
    ~redis/{7}/<number>           whose it is; 7 only sends the rows to the shard of the key
    ~redis/{7}/<number><place>    an element

Law: rows count only while their key names their number. So a container is written anew under another number, and is there when its key says
so; and what is gone is gone at once, whoever took it away. Its rows are swept later.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import count, islice, takewhile
from operator import eq
from types import MappingProxyType
from typing import Any

from msgspec import msgpack
from xxhash import xxh3_128_digest

from tenfold.cluster.ports import ReadView
from tenfold.cluster.ring.ring import shard_of
from tenfold.node.doors.redis.command import part
from tenfold.node.doors.redis.space import KINDS, MAGIC, NAMES
from tenfold.node.machines.kv import decode

NUMBER_BYTES = 8
MIDDLE = 1 << 62
"""Where the elements of a new list begin: it grows both ways."""
SIDES = MappingProxyType({"LPUSH": 0, "LPUSHX": 0, "LPOP": 0, "RPUSH": 1, "RPUSHX": 1, "RPOP": 1})
"""Commands that change a list at one end alone; 0 is the left one."""
MOVED_MAX = 5000
"""Elements that move to another place; beyond that all are written anew, and are there at once."""
YOUNG_S = 600
"""Rows may be so old before their key names them."""
LOOKED_AT = 50
Pair = tuple[bytes, bytes | None]
"""A name in the store, and what is there; None: nothing any more."""


@lru_cache(4096)
def prefix(shard: int, shards: int) -> bytes:
    """Of all rows of a shard: they lie where clients would look for them."""
    return next(each for each in map(b"~redis/{%d}/".__mod__, count()) if shard_of(each, shards) == shard)


def alike(one: Iterable[bytes], other: Iterable[bytes]) -> int:
    """With how many equal elements both begin."""
    return sum(1 for _ in takewhile(bool, map(eq, one, other)))


def elements(value: Any) -> Iterable[Any]:
    return value.items() if isinstance(value, dict) else value


def flat(told: Any) -> Iterator[bytes]:
    """The members in what a command was told, or tells."""
    if isinstance(told, list | tuple | set):
        for each in told:
            yield from flat(each)
    elif type(told) is bytes:
        yield told


class Rows:
    """Those of a container in memory. `changed`: what the store does not have yet, by place in a list, else by name; None: all."""

    __slots__ = ("changed", "first", "last", "start", "value")

    def __init__(self, start: bytes, value: Any, first: int = MIDDLE) -> None:
        self.start, self.value, self.first, self.last = start, value, first, first + len(value)
        self.changed: set[Any] | None = set()

    @classmethod
    def new(cls, start: bytes, value: Any) -> Rows:
        return cls(start + time.time_ns().to_bytes(NUMBER_BYTES), value)

    @classmethod
    def read(cls, start: bytes, said: list[Any], view: ReadView) -> Rows:
        kind, number = said
        start += number
        pairs = list(view.scan(b"d" + start + b"\0", b"d" + after(start)))
        value = KINDS[kind](msgpack.decode(decode(record)[2]) for _, record in pairs)
        if kind != "list" or not pairs:
            return cls(start, value)
        first, last = (int.from_bytes(key[-8:]) for key, _ in (pairs[0], pairs[-1]))
        rows = cls(start, value, first)
        if last >= rows.last:  # the log refused some, and took what came after them
            rows.changed = None
        return rows

    @property
    def few(self) -> bool:
        """Changes: else it is written anew."""
        return self.changed is not None and len(self.changed) <= max(MOVED_MAX, len(self.value))

    @property
    def head(self) -> bytes:
        return MAGIC + msgpack.encode(["rows", [NAMES[type(self.value)], self.start[-NUMBER_BYTES:]]])

    # -- what a command changed ----------------------------------------------------------------------------------------

    def follow(self, name: str, args: list[bytes], key: bytes, value: Any, told: Any) -> None:
        if self.changed is None:
            return
        if type(value) is not deque or type(self.value) is not deque:
            if value is not self.value or (told and name.startswith("ZREMRANGE")):
                self.changed = None
            else:  # no other command changes an element that it neither names nor tells
                less, self.last = len(value) < self.last - self.first, self.first + len(value)
                self.changed.update(each for each in flat((args[2:], told)) if less or each in value)
        elif name == "LTRIM":
            size = self.last - self.first
            kept, self.value = part(size, args[2], args[3]), value
            self._moved(0, -kept.start)
            self._moved(1, kept.stop - size)
        elif value is not self.value:
            old, self.value = self.value, value
            self._compared(old, value)
        elif name == "LSET":
            self.changed.add(self.first + int(args[2]) % len(value))
        elif grown := len(value) - (self.last - self.first):
            side = int(int(args[2]) < 0) if name == "LREM" else SIDES.get(name)
            if name in ("LMOVE", "RPOPLPUSH"):
                side = int((args[3:5] or (b"RIGHT", b"LEFT"))[key != args[1]].upper() == b"RIGHT")
            if side is None:
                self.changed = None
            else:
                self._moved(side, grown)
        elif name in ("LMOVE", "RPOPLPUSH") and args[1] == args[2]:
            self.changed = None

    def _moved(self, side: int, grown: int) -> None:
        assert self.changed is not None
        if side:
            self.changed.update(range(*sorted((self.last, self.last + grown))))
            self.last += grown
        else:
            self.changed.update(range(*sorted((self.first, self.first - grown))))
            self.first -= grown

    def _compared(self, old: deque[bytes], new: deque[bytes]) -> None:
        """An element has come or gone in the midst: the shorter side of the list moves by a place."""
        assert self.changed is not None
        size, grown = max(len(old), len(new)), len(new) - len(old)
        left, right = size - alike(old, new), size - alike(reversed(old), reversed(new))
        if min(left, right) - abs(grown) > MOVED_MAX:
            self.changed = None
        elif right < left:
            self.changed.update(range(self.last - size, self.last - size + right))
            self.first -= grown
        else:
            self.changed.update(range(self.first + size - left, self.first + size))
            self.last += grown

    # -- into the store ------------------------------------------------------------------------------------------------

    def all(self, key: bytes) -> Iterator[Pair]:
        """`key`: its name in the store."""
        yield self.start, key
        for at, each in enumerate(elements(self.value), self.first):
            yield self._put(
                at if type(self.value) is deque else each[0] if isinstance(self.value, dict) else each, each
            )

    def changes(self) -> Iterator[Pair]:
        assert self.changed is not None
        value, changed = self.value, self.changed
        self.changed = set()
        for each in changed:
            if type(value) is deque:
                there = self.first <= each < self.last
                element = value[each - self.first] if there else None
            else:
                there = each in value
                element = (each, value[each]) if there and isinstance(value, dict) else each
            yield self._put(each, element) if there else (self._key(each), None)

    def _put(self, place: Any, element: Any) -> Pair:
        return self._key(place), msgpack.encode(element)

    def _key(self, place: Any) -> bytes:
        return self.start + (place.to_bytes(8) if type(place) is int else xxh3_128_digest(place))


def after(start: bytes) -> bytes:
    """Above all that begins with it."""
    return (int.from_bytes(start) + 1).to_bytes(len(start))


class Sweep:
    """Finds rows that no key names, a few at a time."""

    def __init__(self, view: ReadView, start: bytes) -> None:
        self.view, self.start, self.at = view, start, start

    def next(self, most: int) -> list[bytes] | None:
        """None: it has come round."""
        end = b"d" + after(self.start)
        for _ in range(LOOKED_AT):
            found = next(self.view.scan(b"d" + self.at, end), None)
            if found is None:
                self.at = self.start
                return None
            key, record = found[0][1:], decode(found[1])[2]
            own = key[: len(self.start) + NUMBER_BYTES]
            number = own[-NUMBER_BYTES:]
            named = self.view.get(b"d" + record) if key == own else None
            young = time.time_ns() - int.from_bytes(number) < YOUNG_S * 1_000_000_000
            if not young and (named is None or not decode(named)[2].endswith(number)):
                return [each[1:] for each, _ in islice(self.view.scan(b"d" + own, b"d" + after(own)), most)]
            self.at = after(own)
        return []
