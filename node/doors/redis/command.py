"""What a command on keys is: a function of a space and the arguments. Its signature is its declaration: parameters named `key` are keys,
`keys` and `pairs` are many, `counted` says how many follow it. The docstring is what COMMAND DOCS says: what it lacks, if anything.

Law: what an argument cannot mean is refused before anything is changed.
"""

from __future__ import annotations

import inspect
import random
import re
from collections.abc import Callable, Iterable, Mapping, Set
from fnmatch import translate
from functools import lru_cache
from itertools import islice
from math import isfinite, isnan
from types import MappingProxyType, ModuleType
from typing import Any

from tenfold.cluster.limits import DEFAULT
from tenfold.node.doors.redis.space import Refused

OK = "OK"
SAMPLE_MAX = 1_000_000
NOT_INT = "ERR value is not an integer or out of range"


class Pairs(list[tuple[bytes, Any]]):
    """Pairs in RESP3, one after the other in RESP2."""


class Scored(list[tuple[float, bytes]]):
    """Members with their scores, which come first here and last in a reply."""


class Row:
    """A command as its function's signature declares it. `low` and `high` count arguments, with the name."""

    __slots__ = (
        "counted", "doc", "first", "function", "group", "high", "last", "low", "name", "quick", "slow", "step", "write"
    )  # fmt: skip

    def __init__(self, function: Any, group: str, marks: str) -> None:
        self.function, self.group, self.write, self.slow = function, group, "!" in marks, "~" in marks
        self.name, self.doc = marks.rstrip("!~"), function.__doc__ or ""
        names = list(inspect.signature(function).parameters.values())[1:]
        rest = next((each.name for each in names if each.kind is each.VAR_POSITIONAL), None)
        needed = {"keys": 1, "pairs": 2}.get(rest or "", 0)
        self.low = 1 + needed + sum(each.default is each.empty and each.name != rest for each in names)
        self.high = 1 << 30 if rest else 1 + len(names)
        at = [place for place, each in enumerate(names, 1) if each.name.startswith(("key", "pairs"))]
        self.counted = next((place for place, each in enumerate(names, 1) if each.name == "counted"), 0)
        many = bool(at) and names[at[-1] - 1].kind is inspect.Parameter.VAR_POSITIONAL
        self.first = at[0] if at else 0
        self.last = -1 if many else 0 if self.counted else at[-1]
        self.step = 2 if names[-1].name == "pairs" else 1
        self.quick = self.last == self.step == 1 and not self.slow

    def keys(self, args: list[bytes]) -> list[bytes]:
        if self.last:
            return args[self.first : None if self.last < 0 else self.last + 1 : self.step]
        return args[1 : self.counted] + args[self.counted + 1 :][: int(args[self.counted])]

    def wrong(self, args: list[bytes]) -> str:
        """Why these cannot be its arguments."""
        if not self.low <= len(args) <= self.high or (self.step == 2 and not len(args) % 2):
            return f"ERR wrong number of arguments for '{self.name.lower()}' command"
        if self.counted and not (args[self.counted].isdigit() and int(args[self.counted])):
            return "ERR numkeys should be greater than 0"
        if self.counted and int(args[self.counted]) >= len(args) - self.counted:
            return "ERR syntax error"
        return ""


def rows(*modules: ModuleType) -> Mapping[bytes, Row]:
    """Of the functions that their modules name in `COMMANDS`, by their groups. `!`: it writes. `~`: it goes through all of a container, on a thread
    where that is large."""
    named = (
        (vars(module), group, name)
        for module in modules
        for group, names in module.COMMANDS.items()
        for name in names.split()
    )
    return MappingProxyType(
        {(row := Row(found[name.rstrip("!~")], group, name)).name.encode(): row for found, group, name in named}
    )


def specials(*modules: ModuleType) -> Mapping[bytes, Callable[..., Any]]:
    """The functions with names of commands that are no plain ones of their keys: their first argument is the connection. A coroutine holds it."""
    found = (each for module in modules for each in vars(module).items())
    return MappingProxyType(
        {name.encode(): each for name, each in found if name.isupper() and inspect.isfunction(each)}
    )


def refuse(text: str) -> Refused:
    return Refused(f"ERR {text}")


def syntax() -> Refused:
    return refuse("syntax error")


def integer(text: bytes, wrong: str = NOT_INT) -> int:
    try:
        value = int(text)
    except ValueError:
        raise Refused(wrong) from None
    if not -(1 << 63) <= value < 1 << 63 or b"%d" % value != text:
        raise Refused(wrong)
    return value


def increased(value: int, increment: int) -> int:
    if not -(1 << 63) <= value + increment < 1 << 63:
        raise refuse("increment or decrement would overflow")
    return value + increment


def count_of(text: bytes | None) -> int:
    """How many; 1 if not said."""
    value = 1 if text is None else integer(text)
    if value < 0:
        raise refuse("value is out of range, must be positive")
    return value


def number(text: bytes, wrong: str = "value is not a valid float") -> float:
    try:
        value = float(text)
    except ValueError:
        value = float("nan")
    if isnan(value) or b"_" in text or text != text.strip():
        raise refuse(wrong)
    return value


def told(value: float) -> bytes:
    return b"%d" % value if abs(value) < 1e17 and value == value // 1 else repr(value).encode()


def summed(value: float, increment: bytes) -> bytes:
    if not isfinite(value := value + number(increment)):
        raise refuse("increment would produce NaN or Infinity")
    return told(value)


def one_of(text: bytes, *words: bytes) -> bytes:
    if text.upper() not in words:
        raise syntax()
    return text.upper()


def options(words: Iterable[bytes], /, *one: Set[str], **arity: int) -> dict[str, Any]:
    """Named options with so many values each; 0: a flag. Of each set in `one` at most one may be given."""
    found: dict[str, Any] = {}
    rest = iter(words)
    for word in rest:
        name = word.decode("latin-1").upper()
        if name not in arity:
            raise syntax()
        values = list(islice(rest, arity[name]))
        if len(values) < arity[name]:
            raise syntax()
        found[name] = values[0] if arity[name] == 1 else values or True
    if any(len(each & found.keys()) > 1 for each in one):
        raise syntax()
    return found


def ending(space: Any, name: str, given: bytes) -> int:
    """When a key ends, in wall time: `name` is EX, PX, EXAT or PXAT."""
    end = integer(given) * (1 if name.startswith("P") else 1000) + (0 if name.endswith("AT") else space.clock())
    if end - space.clock() > DEFAULT.ttl_ms_max:
        raise refuse(f"invalid expire time, must be at most {DEFAULT.ttl_ms_max} ms from now")
    return end


def fitting(s: Any, size: int) -> None:
    if size > s.string_bytes_max:
        raise refuse(f"string would have {size} bytes, must be at most {s.string_bytes_max} in this database")


def numbered(counted: bytes, words: tuple[bytes, ...]) -> tuple[tuple[bytes, ...], tuple[bytes, ...]]:
    """So many keys, and what follows them."""
    return words[: int(counted)], words[int(counted) :]


def capped(found: int, words: tuple[bytes, ...]) -> int:
    """A count, of which more than LIMIT is not asked."""
    most = integer(options(words, LIMIT=1).get("LIMIT", b"0"))
    if most < 0:
        raise refuse("LIMIT can't be negative")
    return min(found, most or found)


def first_of(s: Any, counted: bytes, words: tuple[bytes, ...], **pops: Callable[..., Any]) -> Any:
    """From the first of the keys that is there, by the command that the word after the keys means."""
    keys, rest = numbered(counted, words)
    pop = pops[one_of(b"".join(rest[:1]), *map(str.encode, pops)).decode()]
    count = options(rest[1:], COUNT=1).get("COUNT", b"1")
    if not (count.isdigit() and int(count)):
        raise refuse("count should be greater than 0")
    return next(([key, list(found)] for key in keys if (found := pop(s, key, count))), None)


def stored(s: Any, key: bytes, value: Any) -> int:
    """In place of what was there."""
    s.drop(key)
    if value:
        s.put(key, value)
    return len(value)


def drawn(rows: Any, count: bytes | None, words: tuple[bytes, ...] = (), valued: str = "") -> Any:
    """Some at random; less than nothing: again and again. With their values, if the word `valued` is said."""
    most, told = integer(b"1" if count is None else count), options(words, **{valued: 0})
    if most < -SAMPLE_MAX:
        raise refuse(f"count must be at least {-SAMPLE_MAX}")
    names = list(rows)
    chosen = (
        random.choices(names, k=-most) if most < 0 and names else random.sample(names, min(len(names), max(most, 0)))
    )
    if told:
        return Pairs((each, rows[each]) for each in chosen)
    return chosen if count is not None else next(iter(chosen), None)


def part(size: int, start: bytes, stop: bytes) -> slice:
    low, high = integer(start), integer(stop)
    return slice(max(0, low + size if low < 0 else low), max(0, min(size, (high + size if high < 0 else high) + 1)))


def stretch(size: int, start: bytes, stop: bytes) -> slice:
    """Of a string, where Redis takes an end before the first letter as that letter."""
    return part(size, start, b"%d" % max(integer(stop), -size))


def _as_fnmatch(found: re.Match[str]) -> str:
    """An escaped letter, or a class of letters."""
    if found[1] is not None:
        return f"[{found[1]}]" if found[1] in "*?[" else found[1]
    among = re.sub(r"\\(.)", r"\1", found[3], flags=re.DOTALL)
    if not found[2] and among.startswith("!"):  # fnmatch would take it for `not`
        return f"[{among.lstrip('!')}!]" if among.lstrip("!") else "!"
    return f"[{'!' * len(found[2])}{among}]"


@lru_cache(1000)
def pattern(glob: bytes) -> re.Pattern[bytes]:
    text = re.sub(r"\\(.)|\[(\^?)((?:\\.|[^]\\])+)]", _as_fnmatch, glob.decode("latin-1"), flags=re.DOTALL)
    return re.compile(translate(text).encode("latin-1"), re.DOTALL)


def paged(items: Any, cursor: bytes, words: tuple[bytes, ...], *, pairs: bool = True) -> list[Any]:
    """A container in one page: it is in one place and bounded."""
    integer(cursor)
    match = options(words, MATCH=1, COUNT=1).get("MATCH", b"*")
    glob = pattern(match)
    found = list(items) if match == b"*" else [each for each in items if glob.match(each[0] if pairs else each)]
    return [b"0", [one for each in found for one in each] if pairs else found]
