"""The commands on bits of strings, and on counts of distinct elements (HyperLogLog), which are strings, too.

A count has one byte for each of 16,384 registers, packed, so that small ones are small; its error is 0.8% (Ertl, 2017, for how it is read).
"""

from __future__ import annotations

import zlib
from functools import reduce
from math import inf, log
from operator import and_, or_, xor
from types import MappingProxyType
from typing import Any

from xxhash import xxh3_64_intdigest

from tenfold.node.doors.redis.command import OK, fitting, integer, one_of, refuse, stretch
from tenfold.node.doors.redis.space import Refused

COMMANDS = MappingProxyType(
    {
        "bitmap": "BITCOUNT BITOP! BITPOS GETBIT SETBIT!",
        "hyperloglog": "PFADD! PFCOUNT PFMERGE!",
    }
)

HEAD = b"HYLL"
REGISTERS = 1 << 14
RANKS = 51
JOINS = MappingProxyType({b"AND": and_, b"OR": or_, b"XOR": xor})


def place(offset: bytes) -> tuple[int, int]:
    """The byte of a bit, and how far it is from that byte's last."""
    wrong = "ERR bit offset is not an integer or out of range"
    at = integer(offset, wrong)
    if not 0 <= at < 1 << 32:
        raise Refused(wrong)
    return at >> 3, 7 - at % 8


def SETBIT(s: Any, key: bytes, offset: bytes, value: bytes) -> int:
    (at, bit), old = place(offset), s.find(key, bytes) or b""
    if value not in (b"0", b"1"):
        raise refuse("bit is not an integer or out of range")
    fitting(s, at + 1)
    rows = bytearray(old.ljust(at + 1, b"\0"))
    before = rows[at] >> bit & 1
    rows[at] ^= (before ^ int(value)) << bit
    s.keep(key, bytes(rows))
    return before


def GETBIT(s: Any, key: bytes, offset: bytes) -> int:
    (at, bit), value = place(offset), s.find(key, bytes) or b""
    return value[at] >> bit & 1 if at < len(value) else 0


def span(value: bytes, words: tuple[bytes, ...]) -> tuple[int, int, int]:
    """The bits of a part of it as a number, where they begin, and how many they are."""
    if len(words) == 1 or len(words) > 3:
        raise refuse("syntax error")
    size = 1 if words[2:] and one_of(words[2], b"BYTE", b"BIT") == b"BIT" else 8
    chosen = stretch(len(value) * 8 // size, *(words[:2] or (b"0", b"-1")))
    start, stop = chosen.start * size, max(chosen.start, chosen.stop) * size
    held = int.from_bytes(value[start // 8 : (stop + 7) // 8])
    if size == 1:  # else nothing is to be cut off
        held = held >> -stop % 8 & ((1 << stop - start) - 1)
    return held, start, stop - start


def BITCOUNT(s: Any, key: bytes, *words: bytes) -> int:
    held = span(s.find(key, bytes) or b"", words)[0]
    return 0 if words and integer(words[1]) < integer(words[0]) < 0 else held.bit_count()


def BITPOS(s: Any, key: bytes, bit: bytes, *words: bytes) -> int:
    if bit not in (b"0", b"1"):
        raise refuse("The bit argument must be 1 or 0.")
    value = s.find(key, bytes)
    held, start, size = span(value or b"", (*words, b"-1") if len(words) == 1 else words)
    if value is None:
        return -1 if bit == b"1" else 0
    if bit == b"0":
        held ^= (1 << size) - 1
    if not held:  # beyond its end all are 0
        return start + size if bit == b"0" and size and len(words) < 2 else -1
    return start + size - held.bit_length()


def BITOP(s: Any, operation: bytes, key: bytes, *keys: bytes) -> int:
    name, values = one_of(operation, *JOINS, b"NOT"), [s.find(each, bytes) or b"" for each in keys]
    if name == b"NOT" and len(keys) > 1:
        raise refuse("BITOP NOT must be called with a single source key.")
    size = max(map(len, values))
    rows = [int.from_bytes(each.ljust(size, b"\0")) for each in values]
    value = rows[0] ^ ((1 << 8 * size) - 1) if name == b"NOT" else reduce(JOINS[name], rows)
    s.drop(key)
    if size:
        s.put(key, value.to_bytes(size))
    return size


def registers(s: Any, key: bytes) -> bytearray:
    value = s.find(key, bytes)
    if value is None:
        return bytearray(REGISTERS)
    if not value.startswith(HEAD):
        raise Refused("WRONGTYPE Key is not a valid HyperLogLog string value.")
    try:
        held = bytearray(zlib.decompress(value[len(HEAD) :]))
    except zlib.error:
        held = bytearray()
    if len(held) != REGISTERS:
        raise Refused("INVALIDOBJ Corrupted HLL object detected")
    return held


def kept(s: Any, key: bytes, held: bytes | bytearray) -> None:
    s.keep(key, HEAD + zlib.compress(held, 1))


def PFADD(s: Any, key: bytes, *elements: bytes) -> int:
    held, changed = registers(s, key), s.find(key) is None
    for each in elements:
        hashed = xxh3_64_intdigest(each)
        at, rest = hashed % REGISTERS, hashed // REGISTERS | 1 << RANKS - 2
        rank = (rest & -rest).bit_length()
        if rank > held[at]:
            held[at], changed = rank, True
    if changed:
        kept(s, key, held)
    return int(changed)


def joined(s: Any, keys: tuple[bytes, ...]) -> bytes:
    return bytes(map(max, *rows)) if len(rows := [registers(s, key) for key in keys]) > 1 else bytes(rows[0])


def PFCOUNT(s: Any, *keys: bytes) -> int:
    held = joined(s, keys)
    total, zeros = 0.0, held.count(0) / REGISTERS
    for rank in range(RANKS - 1, 0, -1):
        total = (total + held.count(rank)) / 2
    if zeros == 1:
        return 0
    few, before, weight = zeros, -inf, 1.0
    while few != before:
        zeros, before = zeros * zeros, few
        few, weight = few + zeros * weight, weight * 2
    return round(REGISTERS * REGISTERS / (2 * log(2) * (total + REGISTERS * few)))


def PFMERGE(s: Any, *keys: bytes) -> str:
    kept(s, keys[0], joined(s, keys))
    return OK
