"""Record a running program's imports. Each line is written at once, because the program may be killed.

A line is a kind, a space and a name. The kinds are the constants below. The order matters, as in:

    own settings
    variable AWS_REGION
    library boto3

Here boto3 must not be preloaded if its import reads AWS_REGION, which the program had set by then.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from importlib.machinery import PathFinder

from ..import_hook import ImportHook

LIBRARY = "library"
"""A module of the standard library or of an installed package."""
OWN = "own"
"""Any other module."""
VARIABLE = "variable"
"""An environment variable that the program has set or deleted."""
MODEL = "model"
"""A data file that botocore has loaded, without its extension."""

STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep
PACKAGE_FOLDERS = ("/site-packages/", "/dist-packages/")
TENFOLD_LIBRARIES = ("client", "cluster", "extensions", "proto", "moved", "")
"""The parts of `tenfold` that count as a library even if it runs from a checkout."""


def is_installed(path: str) -> bool:
    """Return whether a file belongs to the standard library or to an installed package."""
    return path.startswith(STANDARD_LIBRARY) or any(folder in path for folder in PACKAGE_FOLDERS)


def classify(name: str, path: Sequence[str] | None) -> str | None:
    """Return LIBRARY or OWN for the module that an import would find, or None if that has no file on the path."""
    package, _, rest = name.partition(".")
    is_tenfold_library = package == "tenfold" and rest.partition(".")[0] in TENFOLD_LIBRARIES
    if name in sys.builtin_module_names or is_tenfold_library:
        return LIBRARY
    spec = PathFinder.find_spec(name, path)
    if spec is None or spec.origin is None:
        return None
    return LIBRARY if is_installed(spec.origin) else OWN


def is_importing() -> bool:
    """Return whether a finder was called for an import, and not by `importlib.util.find_spec`, as for `python -m`."""
    frame = sys._getframe()
    while frame.f_back is not None:
        if frame.f_code.co_name == "_find_spec" and "importlib._bootstrap" in frame.f_code.co_filename:
            return frame.f_back.f_code.co_name == "_find_and_load_unlocked"
        frame = frame.f_back
    return False


class ImportLog:
    """Writes the log at `path`. It sees imports as a finder of `sys.meta_path` that finds nothing."""

    def __init__(self, path: str) -> None:
        self._path = path

    def install(self) -> None:
        ImportHook(["botocore.loaders"], self._watch_botocore).install()
        sys.meta_path.insert(0, self)
        sys.addaudithook(self._audit)

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> None:
        if is_importing() and (kind := classify(name, path)):
            self._write(kind, name)

    def _audit(self, event: str, arguments: tuple[bytes, ...]) -> None:
        if event in ("os.putenv", "os.unsetenv"):
            self._write(VARIABLE, os.fsdecode(arguments[0]))

    def _watch_botocore(self, module: str) -> None:
        """Log botocore's service models too. They are JSON, and parsing them is a large part of creating a client."""
        loader_class = getattr(sys.modules.get(module), "JSONFileLoader", None)
        if loader_class is None or not hasattr(loader_class, "load_file"):
            return
        load_file = loader_class.load_file

        def load_and_log(loader: object, file_path: str) -> object:
            model = load_file(loader, file_path)
            if model is not None and is_installed(file_path):
                self._write(MODEL, file_path)
            return model

        loader_class.load_file = load_and_log

    def _write(self, kind: str, name: str) -> None:
        try:  # No descriptor stays open, because a daemon closes them all.
            with open(self._path, "ab") as log:
                log.write(os.fsencode(f"{kind} {name}\n"))
        except OSError:  # The program may have changed its user. It then only preloads less.
            pass
