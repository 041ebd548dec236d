"""Learn which parts of names and values vary among the clean runs, and present records without those parts."""

from __future__ import annotations

import json
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from enum import Enum
from fnmatch import fnmatchcase
from typing import NamedTuple

from tenfold.chaos.programs.gating.ids_and_times import DATE_AND_TIME, EPOCH_NUMBER, LONG_ID, mask_ids
from tenfold.client.dump import Record

WORD = re.compile(r"[\w+=-]+")
PLAIN_NAME = re.compile(r"(?:[A-Z]?[a-z]{2,}+[_-]?)+")
MASKED_WORDS = re.compile(r"\*(?:[/.]+\*)+")
CURRENT_S = 2 * 86_400
"""A time this close to now may come from the clock, in any time zone, or be a deadline that was computed from it."""
NESTING_MAX = 32
"""Deeper values are compared as a whole, which bounds the recursion."""


class Precision(Enum):
    """How much of a field is compared, from most to least. The value completes "it is compared"."""

    EXACT = "exactly"
    UNORDERED = "in any order"
    TIMELESS = "without its current times"
    TYPES = "by its type"
    SOME_TYPE = "with the types that it has without faults"


class Group(NamedTuple):
    """The masked name of some records."""

    service: str
    resource: str
    key: str

    def place(self, path: str = "") -> str:
        return f"{self.service}:{self.resource}" + (f"/{self.key}" if self.key else "") + (f".{path}" if path else "")


class Row(NamedTuple):
    record: Record
    fields: dict[str, list[str]]
    """The values as JSON text, by masked path. The items of a list share one path."""


Groups = dict[Group, list[Row]]


class Masks:
    """A word of a name is masked only if some clean run lacks it, and a time only if the clean runs disagree on one."""

    def __init__(self, dumps: Sequence[Sequence[Record]], ignored: Sequence[str], now_s: float) -> None:
        # A place that was copied from a report may have brackets, which then stand for themselves.
        self._ignored = {*ignored, *(pattern.replace("[", "[[]") for pattern in ignored)}
        self._now_s = now_s
        self._current_days = [f"{datetime.fromtimestamp(now_s + s, UTC):%Y-%m-%d}" for s in (-CURRENT_S, CURRENT_S)]
        names = [{name for record in dump for name in _names(record)} for dump in dumps]
        self._names_have_times = not _all_equal(
            {name for name in run if self._mask_times(name) != name} for run in names
        )
        words = [{word for name in run for word in WORD.findall(name)} for run in names]
        self._stable_words = set.intersection(*words)
        varying_words = set.union(*words) - self._stable_words
        self._has_random_ids = bool(varying_words)
        self._has_random_words = not all(map(_looks_like_id, varying_words))

    def group(self, dump: Iterable[Record]) -> Groups:
        groups = defaultdict(list)
        for record in dump:
            exact = Group(record.service, record.resource, record.key)
            if self._is_ignored(*exact, exact.place(), exact._replace(key="").place()):
                continue
            fields = defaultdict(list)
            for names, value in _leaves(record.value):
                if not self._is_ignored(*names, exact.place(".".join(names))):
                    fields[".".join(map(self.mask_name, names))].append(to_text(value))
            group = Group(record.service, self.mask_name(record.resource), self.mask_name(record.key))
            groups[group].append(Row(record, dict(fields)))
        return dict(groups)

    def choose_precision(self, samples: Sequence[list[Row]], path: str) -> Precision:
        """Return the highest precision at which the rows of several runs agree on a field."""
        candidates = list(Precision)
        if "*" in path:  # Fields with random names come in any order.
            candidates.remove(Precision.EXACT)
        return next(
            precision
            for precision in candidates
            if _all_equal(Counter(self.view(precision, row, path) for row in rows) for rows in samples)
        )

    def view(self, precision: Precision, row: Row, path: str) -> tuple[str, ...]:
        """Return what is compared of a field."""
        values = row.fields.get(path, [])
        match precision:
            case Precision.EXACT:
                return tuple(values)
            case Precision.UNORDERED:
                return tuple(sorted(values))
            case Precision.TIMELESS:
                return tuple(sorted(map(self._mask_times, values)))
            case Precision.TYPES:
                return tuple(sorted(map(type_of, values)))
        return ()

    def odd_rows(self, precision: Precision, path: str, rows: list[Row], others: list[Row]) -> list[Row]:
        """Return the rows whose value of a field has no counterpart in `others`."""
        available = Counter(self.view(precision, row, path) for row in others)
        odd = []
        for row in rows:
            view = self.view(precision, row, path)
            available[view] -= 1
            if available[view] < 0:
                odd.append(row)
        return odd

    def unreferenced(self, group: Group, groups: Groups) -> list[Row] | None:
        """Return the rows of a group whose key is in no value of another group, or None unless keys are random."""
        if "*" not in group.key:
            return None
        others = (row for other, rows in groups.items() if other != group for row in rows)
        words = {word for row in others for word in WORD.findall(f"{row.record.key} {to_text(row.record.value)}")}
        return [
            row
            for row in groups.get(group, ())
            if words.isdisjoint(word for word in WORD.findall(row.record.key) if self._may_be_random(word))
        ]

    def without_random(self, text: str) -> str:
        """Mask what probably varies in a value that no clean run has. This never hides a difference from them."""
        return LONG_ID.sub("*", self._mask_times(text))

    def mask_name(self, name: str) -> str:
        name = self._mask_times(name) if self._names_have_times else name
        return MASKED_WORDS.sub("*", WORD.sub(lambda word: "*" if self._may_be_random(word[0]) else word[0], name))

    def _may_be_random(self, word: str) -> bool:
        if word in self._stable_words:
            return False
        return self._has_random_words or (self._has_random_ids and _looks_like_id(word))

    def _mask_times(self, text: str) -> str:
        def mask_date(match: re.Match[str]) -> str:
            return "*" if self._current_days[0] <= match[1] <= self._current_days[1] else match[0]

        def mask_number(match: re.Match[str]) -> str:
            return "*" if abs(int(match[1]) - self._now_s) < CURRENT_S else match[0]

        return EPOCH_NUMBER.sub(mask_number, DATE_AND_TIME.sub(mask_date, text))

    def _is_ignored(self, *names: str) -> bool:
        return any(fnmatchcase(name, pattern) for pattern in self._ignored for name in names if name)


def to_text(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, sort_keys=True)


def type_of(text: str) -> str:
    """Return the type of a value in JSON. An empty string has its own, since stores without null use that for it."""
    if text in ("null", '""'):
        return "null" if text == "null" else "empty"
    if text in ("true", "false"):
        return "a boolean"
    return "a string" if text.startswith(('"', "{", "[")) else "a number"


def _leaves(value: object, names: tuple[str, ...] = (), depth: int = 0) -> Iterator[tuple[tuple[str, ...], object]]:
    """Yield each single value with the names that lead to it. Text that contains JSON is decoded."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        try:
            value = json.loads(value)
        except (ValueError, RecursionError):
            depth = NESTING_MAX
    if isinstance(value, dict) and depth < NESTING_MAX:
        for name, child in value.items():
            yield from _leaves(child, (*names, str(name)), depth + 1)
    elif isinstance(value, list) and depth < NESTING_MAX:
        for child in value:
            yield from _leaves(child, names, depth + 1)
    else:
        yield names, value


def _names(record: Record) -> set[str]:
    """Return a record's resource, key and field names."""
    return {record.resource, record.key, *(name for names, _ in _leaves(record.value) for name in names)}


def _looks_like_id(word: str) -> bool:
    return not PLAIN_NAME.fullmatch(word) or mask_ids(word) != word


def _all_equal(values: Iterable[object]) -> bool:
    first, *others = values
    return all(other == first for other in others)
