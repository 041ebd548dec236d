"""Describe where a library's retry loop sleeps and reads the clock, and replace just those calls."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from types import CodeType, ModuleType
from typing import Any

PAUSE_S_MAX = 0.01
SLEEPS = ("time.sleep", "asyncio.sleep", "sleep", "async_sleep", "_sleep")
CLOCKS = ("time.monotonic", "time.time", "monotonic", "perf_counter")


class Pauses:
    """The switch, and the time that each thread or task has not slept because of it."""

    def __init__(self) -> None:
        self.are_short = False
        self._skipped_s = ContextVar("skipped_s", default=0.0)

    def sleep(self, real_sleep: Callable[[float], Any], duration_s: float) -> Any:
        """Call `real_sleep`, and return its result, which an asynchronous caller awaits."""
        if self.are_short and duration_s > PAUSE_S_MAX:
            self._skipped_s.set(self._skipped_s.get() + duration_s - PAUSE_S_MAX)
            duration_s = PAUSE_S_MAX
        return real_sleep(duration_s)

    def read_clock(self, real_clock: Callable[[], float]) -> float:
        """Return the time as if every pause had been slept in full."""
        return real_clock() + self._skipped_s.get()


class Functions:
    """Functions of one module, by their qualified names. A version of the library may lack some."""

    def __init__(self, module: str, *names: str) -> None:
        self._module = module
        self._names = names

    def _codes(self) -> list[CodeType]:
        codes = []
        for name in self._names:
            function: Any = sys.modules.get(self._module)
            for part in name.split("."):
                function = getattr(function, part, None)
            code = getattr(getattr(function, "__wrapped__", function), "__code__", None)
            if code is not None:
                codes.append(code)
        return codes

    def calls_among(self, callees: Sequence[str]) -> list[str]:
        """Return those of `callees`, such as "time.sleep", that the functions call through their module's globals."""
        names = {name for code in self._codes() for name in code.co_names}
        module = sys.modules.get(self._module)
        return [call for call in callees if names >= set(call.split(".")) and hasattr(module, call.split(".")[0])]

    def redirect(self, callees: Sequence[str], replacement: Callable[..., Any]) -> None:
        """Make the functions call `replacement(callee, ...)` instead of each callee. Other callers are unaffected."""
        for callee in self.calls_among(callees):
            _redirect(sys.modules[self._module], callee, self._codes(), replacement)


class RetryLoop:
    """A retry loop that is patched once `module` has been imported.

    `sleepers` sleep for nothing but the back-off. If the loop retries until a deadline, `clock_readers` are all the
    functions that compute or check it. Their clock also counts the skipped time, which keeps the number of attempts.
    """

    def __init__(self, module: str, sleepers: Sequence[Functions], clock_readers: Sequence[Functions] = ()) -> None:
        self.module = module
        self._sleepers = sleepers
        self._clock_readers = clock_readers

    def patch(self, pauses: Pauses) -> None:
        """Shorten the loop's pauses, unless this version of the library measures its deadline in an unknown way."""
        if all(functions.calls_among(CLOCKS) for functions in self._clock_readers):
            for functions in self._clock_readers:
                functions.redirect(CLOCKS, pauses.read_clock)
            self._patch_sleeps(pauses)

    def _patch_sleeps(self, pauses: Pauses) -> None:
        for functions in self._sleepers:
            functions.redirect(SLEEPS, pauses.sleep)


class _ModuleView:
    """Stands in for `time` or `asyncio` in one module's globals. It follows later patches, such as gevent's."""

    def __init__(self, module: object) -> None:
        self._viewed_module = module

    def __getattr__(self, name: str) -> Any:
        return getattr(self._viewed_module, name)


def _redirect(module: ModuleType, callee: str, callers: list[CodeType], replacement: Callable[..., Any]) -> None:
    global_name, _, attribute = callee.partition(".")
    original = getattr(module, global_name)

    def dispatch(*arguments: Any, **keywords: Any) -> Any:
        real = getattr(original, attribute) if attribute else original
        if sys._getframe(1).f_code in callers and len(arguments) <= 1 and not keywords:
            return replacement(real, *arguments)
        return real(*arguments, **keywords)

    if attribute:
        view = _ModuleView(original)
        setattr(view, attribute, dispatch)
        setattr(module, global_name, view)
    else:
        setattr(module, global_name, dispatch)
