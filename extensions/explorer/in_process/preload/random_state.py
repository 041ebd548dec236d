"""Notice the modules that take random or otherwise unique values while they are imported.

A new interpreter gets new values, but every fork of a preload server inherits the same ones. A library that seeds a
generator on import, as `numpy.random` does, would then produce the same ids in every run. A payment that is repeated
under a fresh id would overwrite the first one, and look correct.

A *draw* is a call for the system's randomness, the seeding of a `random.Random`, any use of the functions of `random`,
or a reading of the clock or the process id, which are the usual makeshift seeds. The standard library's own draws do
not count, because it renews its generators after a fork.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from functools import wraps
from types import FrameType
from typing import Any

from ..import_hook import ImportHook
from .import_log import PACKAGE_FOLDERS, STANDARD_LIBRARY

SOURCES = ((os, "urandom"), (os, "getrandom"), (os, "getpid"), (time, "time"), (time, "time_ns"))
RANDOM_DEVICES = ("/dev/urandom", "/dev/random")
FORK_SAFE_MODULES = frozenset(
    {
        "aiohttp._websocket.writer",  # The generator only masks WebSocket frames.
        "aiohttp.http_websocket",  # The same, before aiohttp 3.11.
        "billiard.process",  # A key for its own child processes.
        "bson.objectid",  # It draws again when the process id has changed.
        "logging",  # The time of a message.
        "opentelemetry.context",  # The names of keys, which stay in the process.
        "tempfile",  # It draws again when the process id has changed.
    }
)
"""Their draws cannot repeat in a program's data. Without this list, redis-py and pymongo would never be preloaded."""


class DrawWatcher:
    """Watches this process from `start` on. The functions that it replaces work as before."""

    def __init__(self) -> None:
        self._drawing_module: str | None = None
        self._shared_generator_state: object = None
        self._originals: list[tuple[object, str, object]] = []
        self._is_watching = False

    def start(self) -> None:
        self._is_watching = True
        for module, name in SOURCES:
            if hasattr(module, name):
                self._watch_calls(module, name)
        ImportHook(["random"], self._watch_random).install()
        sys.addaudithook(self._watch_devices)

    def stop(self) -> None:
        self._is_watching = False
        for owner, name, original in self._originals:
            setattr(owner, name, original)

    def find_drawing_module(self) -> str | None:
        """Return the name of a module that has drawn so far, or None."""
        # The functions of `random` are written in C and cannot be watched, but each use changes their generator.
        random = sys.modules.get("random")
        has_used_shared_generator = random is not None and random.getstate() != self._shared_generator_state
        return self._drawing_module or ("a module that uses `random`" if has_used_shared_generator else None)

    def _watch_random(self, name: str) -> None:
        random = sys.modules[name]
        self._shared_generator_state = random.getstate()
        if self._is_watching:
            self._watch_calls(random.Random, "seed")
            self._watch_calls(random, "_urandom")  # This copy of `os.urandom` serves `SystemRandom` and `secrets`.

    def _watch_calls(self, owner: object, name: str) -> None:
        original: Callable[..., object] = getattr(owner, name)

        @wraps(original)
        def watched(*arguments: Any, **keywords: Any) -> object:
            self._note_draw()
            return original(*arguments, **keywords)

        self._originals.append((owner, name, original))
        setattr(owner, name, watched if isinstance(owner, type) else _Unbound(watched))

    def _watch_devices(self, event: str, arguments: tuple[object, ...]) -> None:
        if event == "open" and str(arguments[0]) in RANDOM_DEVICES:
            self._note_draw()

    def _note_draw(self) -> None:
        if self._is_watching and self._drawing_module is None:
            self._drawing_module = _find_unsafe_caller(sys._getframe())


class _Unbound:
    """A callable that, like a built-in function, does not become a method when a class stores it."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    def __call__(self, *arguments: Any, **keywords: Any) -> object:
        return self._function(*arguments, **keywords)


def _find_unsafe_caller(frame: FrameType | None) -> str | None:
    """Return the innermost calling module outside the standard library.

    Return None if a fork-safe module comes first, or the import of a standard module that draws for itself. A compiled
    module, such as `numpy.random.mtrand`, has no frame, so its draws count for the module that imports it.
    """
    while frame is not None:
        path = frame.f_code.co_filename
        is_package = any(folder in path for folder in PACKAGE_FOLDERS)
        is_standard = path.startswith((STANDARD_LIBRARY, "<frozen ")) and not is_package
        draws_for_itself = is_standard and frame.f_code.co_name == "<module>"
        if draws_for_itself or frame.f_globals.get("__name__") in FORK_SAFE_MODULES:
            return None
        if not is_standard and frame.f_globals is not globals():
            return str(frame.f_globals.get("__name__", path))
        frame = frame.f_back
    return None
