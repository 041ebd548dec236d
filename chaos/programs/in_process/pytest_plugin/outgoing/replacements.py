"""Keep track of what tests replace with `unittest.mock.patch` or pytest's `monkeypatch`.

A mock does not know what it stands for, so `mocked_calls.py` looks up the *original* here. And a request may be sent in
another test only if that test has all the replacements of its own, because it would otherwise reach the real thing.
"""

from __future__ import annotations

import inspect
from types import ModuleType
from typing import Any, NamedTuple


class Replacement(NamedTuple):
    owner: Any
    attribute: str
    original: Any
    substitute: Any

    @property
    def name(self) -> str:
        """Such as `requests.post`. It is the same in every test, even if each has its own instance as the owner."""
        is_named = issubclass(type(self.owner), (type, ModuleType))
        return f"{(self.owner if is_named else type(self.owner)).__name__}.{self.attribute}"


class Replacements:
    """Those that are in place, each under a key that stands for whoever will undo it."""

    def __init__(self) -> None:
        self._by_patcher: dict[int, list[Replacement]] = {}

    def add(self, patcher: object, replacement: Replacement) -> None:
        self._by_patcher.setdefault(id(patcher), []).append(replacement)

    def remove(self, patcher: object) -> None:
        self._by_patcher.pop(id(patcher), None)

    def _all(self) -> list[Replacement]:
        return [replacement for group in list(self._by_patcher.values()) for replacement in group]

    def names(self) -> list[str]:
        return sorted({replacement.name for replacement in self._all()})

    def of_mock(self, mock: object) -> Replacement | None:
        for replacement in self._all():
            substitute = replacement.substitute
            # With `autospec`, a function is replaced by a function that calls the mock.
            if substitute is mock or (inspect.isfunction(substitute) and vars(substitute).get("mock") is mock):
                return replacement
        return None
