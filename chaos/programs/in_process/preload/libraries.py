"""Import the libraries of an import log, except those that a forked process could not share.

An import cannot be undone, so a child process tries the imports first. This process repeats those that did no harm.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from glob import escape, glob
from typing import Any, NoReturn

from ..shortcuts import REPLICA_VARIABLE
from .import_log import LIBRARY, MODEL, OWN, VARIABLE, classify, is_importing
from .random_state import DrawWatcher

MONKEY_PATCHERS = ("gevent", "eventlet")
"""These must patch the standard library before other modules import from it."""
FORBIDDEN_EVENTS = ("socket.connect", "socket.sendto", "subprocess.Popen", "os.system", "os.fork")
"""Audit events with an effect outside the process. A socket that is only bound and closed, as in urllib3, has none."""


class Libraries:
    """What an import log says."""

    def __init__(self, log: Iterable[str]) -> None:
        self.own: set[str] = set()
        self.models: list[str] = []
        self.variables_by_module: dict[str, frozenset[str]] = {}
        """The libraries in the order of their imports, each with the variables that had changed by then."""
        changed = frozenset({REPLICA_VARIABLE})
        is_monkey_patched = False
        for line in log:
            kind, _, name = line.rstrip("\n").partition(" ")
            is_monkey_patched |= name in MONKEY_PATCHERS
            if kind == OWN:
                self.own.add(name)
            elif kind == VARIABLE:
                changed |= {name}
            elif kind == MODEL:
                self.models.append(name)
            elif kind == LIBRARY and not is_monkey_patched:
                self.variables_by_module.setdefault(name, changed)

    def preload(self) -> None:
        """Import the libraries that are harmless, and load botocore's models."""
        own = self.own | _installed_from_folders()
        left_out = set(own)
        remaining = list(self.variables_by_module)
        while remaining:
            count = _Trial(self.variables_by_module, own, left_out).count_harmless(remaining)
            for name in remaining[:count]:
                _import_unless_left_out(name, left_out)
            left_out.update(remaining[count : count + 1])
            del remaining[: count + 1]
        _load_models(self.models)


class _Trial:
    """A child process that imports modules in order, and exits at the first that fails or has a side effect."""

    def __init__(self, variables_by_module: dict[str, frozenset[str]], own: set[str], left_out: set[str]) -> None:
        self._variables_by_module = variables_by_module
        self._own = own
        self._left_out = left_out
        self._changed_variables: frozenset[str] = frozenset()

    def count_harmless(self, names: Sequence[str]) -> int:
        reader, writer = os.pipe()
        if not (pid := os.fork()):
            self._try_imports(names, writer)
        os.close(writer)
        with open(reader, "rb") as progress:
            count = len(progress.read())
        os.waitpid(pid, 0)
        return count

    def _try_imports(self, names: Sequence[str], progress: int) -> NoReturn:
        try:
            self._watch()
            resources = _threads_and_descriptors()
            draws = DrawWatcher()
            draws.start()
            for name in names:
                self._changed_variables = self._variables_by_module[name]
                was_imported = _import_unless_left_out(name, self._left_out)
                if was_imported and (_threads_and_descriptors() != resources or draws.find_drawing_module()):
                    break
                os.write(progress, b".")
        finally:
            os._exit(0)

    def _watch(self) -> None:
        """Exit at once instead of raising, because a library may catch any exception."""
        for descriptor in (1, 2):
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        sys.meta_path.insert(0, self)
        sys.addaudithook(lambda event, _: os._exit(0) if event in FORBIDDEN_EVENTS else None)
        environment_class: Any = type(os.environ)
        read_variable = environment_class.__getitem__

        def read_unless_changed(environment: object, name: str) -> Any:
            # A copy of the whole environment reads every variable, also through this method.
            if name in self._changed_variables:
                os._exit(0)
            return read_variable(environment, name)

        environment_class.__getitem__ = read_unless_changed

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> None:
        if is_importing():
            if name in self._own or classify(name, path) == OWN:
                os._exit(0)
            self._changed_variables |= self._variables_by_module.get(name, frozenset())


def _import_unless_left_out(name: str, left_out: set[str]) -> bool:
    """Return whether the module was imported by this call."""
    parts = name.split(".")
    if name in sys.modules or any(".".join(parts[:length]) in left_out for length in range(1, len(parts) + 1)):
        return False
    importlib.import_module(name)
    return True


def _threads_and_descriptors() -> tuple[set[str], set[str]]:
    return set(os.listdir("/proc/self/task")), set(os.listdir("/proc/self/fd"))


def _installed_from_folders() -> set[str]:
    """Return the top-level modules that were installed from a local folder or file (PEP 610), as a program's are."""
    names = set()
    for entry in sys.path:
        for origin in glob(os.path.join(escape(entry), "*.dist-info", "direct_url.json")):
            with suppress(OSError, ValueError, KeyError), open(origin) as description:
                if json.load(description)["url"].startswith("file:"):
                    with open(os.path.join(os.path.dirname(origin), "RECORD")) as record:
                        names |= {line.split(",")[0].split("/")[0].removesuffix(".py") for line in record}
    return names - {"tenfold"}


def _load_models(paths: Iterable[str]) -> None:
    """Parse botocore's service models. Each is handed out once in a process, because callers change them."""
    loader_class = getattr(sys.modules.get("botocore.loaders"), "JSONFileLoader", None)
    if loader_class is None:
        return
    load_file = loader_class.load_file
    models = {path: load_file(loader_class(), path) for path in set(paths)}

    def take_or_load(loader: object, file_path: str) -> object:
        return models.pop(file_path, None) or load_file(loader, file_path)

    loader_class.load_file = take_or_load
