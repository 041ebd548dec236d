"""Import the libraries of an import log, except those that a forked process could not share.

A library is *harmless* if its import has the same effect before the fork as it would have in the program. It is left
out if its import:

- starts a thread, which a fork loses, unless the library itself ends it before a fork, as numpy's OpenBLAS does;
- keeps a descriptor open, which all forks would share;
- connects or starts a process, which would then happen once instead of in every run;
- takes a random value or the time, which would then be the same in every run; see `random_state`;
- reads a variable that the program sets first, or imports one of the program's own modules.

An import cannot be undone, so a child process, the *trial*, tries the imports first, and exits at the first that is not
harmless. For the log `json, numpy.random, redis`, it passes one import. So this process imports `json`, leaves out
`numpy.random`, and starts a new trial with `redis`. The program imports what was left out as usual.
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

from ..run_variables import REPLICA_VARIABLE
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
        """The program's own modules."""
        self.models: list[str] = []
        """The paths of the service models that botocore has loaded."""
        self.variables_by_module: dict[str, frozenset[str]] = {}
        """The libraries in the order of their imports, each with the variables that had changed by then."""
        changed = frozenset({REPLICA_VARIABLE})
        is_monkey_patched = False
        for line in log:
            kind, _, name = line.rstrip("\n").partition(" ")
            if name in MONKEY_PATCHERS:
                is_monkey_patched = True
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
            harmless, remaining = remaining[:count], remaining[count:]
            for name in harmless:
                _import_unless_left_out(name, left_out)
            if remaining:  # The trial has ended at this one.
                left_out.add(remaining.pop(0))
        _load_models(self.models)


class _Trial:
    """A child process that imports modules in order, and exits at the first that fails or has a side effect."""

    def __init__(self, variables_by_module: dict[str, frozenset[str]], own: set[str], left_out: set[str]) -> None:
        self._variables_by_module = variables_by_module
        self._own = own
        self._left_out = left_out
        self._changed_variables: frozenset[str] = frozenset()
        self._is_trying_fork = False

    def count_harmless(self, names: Sequence[str]) -> int:
        """Return how many of `names`, from the start, are harmless. The child writes one byte for each."""
        reader, writer = os.pipe()
        pid = os.fork()
        if pid == 0:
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
                if was_imported and (draws.find_drawing_module() or self._has_more_than(resources)):
                    break
                os.write(progress, b".")
        finally:
            os._exit(0)

    def _has_more_than(self, resources: tuple[set[str], set[str]]) -> bool:
        """Return whether the threads or descriptors differ from these, even after a fork.

        A library that ends its threads in a handler of pthread_atfork(3) starts them again when it needs them.
        """
        if _threads_and_descriptors() == resources:
            return False
        self._is_trying_fork = True
        pid = os.fork()
        if pid == 0:
            os._exit(0)
        self._is_trying_fork = False
        os.waitpid(pid, 0)
        return _threads_and_descriptors() != resources

    def _exit_if_forbidden(self, event: str, _arguments: object) -> None:
        if event in FORBIDDEN_EVENTS and not self._is_trying_fork:
            os._exit(0)

    def _watch(self) -> None:
        """Make this process exit at a forbidden action. It does not raise, because a library may catch anything."""
        for descriptor in (1, 2):  # The server's last output is to explain its own failure.
            os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
        sys.meta_path.insert(0, self)
        sys.addaudithook(self._exit_if_forbidden)
        environment_class: Any = type(os.environ)
        read_variable = environment_class.__getitem__

        def read_unless_changed(environment: object, name: str) -> Any:
            # A copy of the whole environment reads every variable, also through this method.
            if name in self._changed_variables:
                os._exit(0)
            return read_variable(environment, name)

        environment_class.__getitem__ = read_unless_changed

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> None:
        """See each nested import, as a finder of `sys.meta_path` that finds nothing."""
        if is_importing():
            if name in self._own or classify(name, path) == OWN:
                os._exit(0)
            self._changed_variables |= self._variables_by_module.get(name, frozenset())


def _import_unless_left_out(name: str, left_out: set[str]) -> bool:
    """Import a module unless it or a package around it is left out. Return whether this call has imported it."""
    parts = name.split(".")
    module_and_packages = {".".join(parts[:length]) for length in range(1, len(parts) + 1)}
    if name in sys.modules or module_and_packages & left_out:
        return False
    importlib.import_module(name)
    return True


def _threads_and_descriptors() -> tuple[set[str], set[str]]:
    return set(os.listdir("/proc/self/task")), set(os.listdir("/proc/self/fd"))


def _installed_from_folders() -> set[str]:
    """Return the top-level modules that were installed from a local folder or file (PEP 610), as a program's are."""
    names: set[str] = set()
    for entry in sys.path:
        for origin in glob(os.path.join(escape(entry), "*.dist-info", "direct_url.json")):
            with suppress(OSError, ValueError, KeyError), open(origin) as description:
                if json.load(description)["url"].startswith("file:"):
                    with open(os.path.join(os.path.dirname(origin), "RECORD")) as record:
                        names.update(map(_top_level_module, record))
    return names - {"tenfold"}


def _top_level_module(record_line: str) -> str:
    """Return `shop` for a line of a RECORD file such as `shop/orders.py,sha256=...,120` or `shop.py,...`."""
    path = record_line.partition(",")[0]
    return path.partition("/")[0].removesuffix(".py")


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
