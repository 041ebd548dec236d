"""Keep track of what tests replace with `unittest.mock.patch` or pytest's `monkeypatch`.

A mock does not know what it stands for, so `mocked_calls.py` looks up the *original* here. And a request may be sent in
another test only if that test has all the replacements of its own, because it would otherwise reach the real thing.
"""

from __future__ import annotations

import inspect
import sys
from types import ModuleType
from typing import Any, NamedTuple

import pytest

from .mocked_calls import is_clock_or_logger


class Replacement(NamedTuple):
    owner: Any
    attribute: str
    original: Any
    substitute: Any


class Replacements:
    """Those that are in place, each under a key that stands for whoever will undo it."""

    def __init__(self) -> None:
        self._by_patcher: dict[int, list[Replacement]] = {}
        self._instances: dict[int, tuple[object, str]] = {}  # by their ids, which stay theirs while they are here

    def add(self, patcher: object, replacement: Replacement) -> None:
        self._by_patcher.setdefault(id(patcher), []).append(replacement)

    def remove(self, patcher: object) -> None:
        self._by_patcher.pop(id(patcher), None)

    def _all(self) -> list[Replacement]:
        return [replacement for group in list(self._by_patcher.values()) for replacement in group]

    def needed_names(self) -> list[str]:
        """Return those without which a request might do harm. An instance that has no name is known by its number."""
        needed = filter(_may_prevent_harm, self._all())
        return sorted({f"{self._name_of(replacement.owner)}.{replacement.attribute}" for replacement in needed})

    def describe(self, replacement: Replacement) -> str:
        """Return a name such as `requests.post`, which is the same in every run."""
        return f"{self._name_of(replacement.owner).partition('#')[0]}.{replacement.attribute}"

    def _name_of(self, owner: Any) -> str:
        if issubclass(type(owner), ModuleType):
            return str(owner.__name__)
        if issubclass(type(owner), type):
            return f"{owner.__module__}.{owner.__qualname__}"
        if id(owner) not in self._instances:
            name = _global_name_of(owner) or f"{type(owner).__name__}#{len(self._instances)}"
            self._instances[id(owner)] = owner, name
        return self._instances[id(owner)][1]

    def of_mock(self, mock: object) -> Replacement | None:
        for replacement in self._all():
            substitute = replacement.substitute
            # With `autospec`, a function is replaced by a function that calls the mock.
            if substitute is mock or (inspect.isfunction(substitute) and vars(substitute).get("mock") is mock):
                return replacement
        return None


def _may_prevent_harm(replacement: Replacement) -> bool:
    # pytest-asyncio replaces the function of each test item that it runs. No request of the application calls that.
    is_of_test_item = issubclass(type(replacement.owner), pytest.Item)
    # pytest-flask gives each test's application a subclass of its response, which only adds helpers for assertions.
    substitute = replacement.substitute
    classes = substitute.__mro__ if issubclass(type(substitute), type) else ()
    is_test_response = any(base.__module__ == "pytest_flask.plugin" for base in classes)
    return not is_of_test_item and not is_test_response and not is_clock_or_logger(replacement.original)


def _global_name_of(instance: object) -> str | None:
    """Two tasks of Celery have one class, and only their variables tell them apart."""
    for module_name, module in list(sys.modules.items()):
        for name, value in list(vars(module).items()) if type(module) is ModuleType else ():
            if value is instance:
                return f"{module_name}.{name}"
    return None
