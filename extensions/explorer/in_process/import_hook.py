"""Call a function as soon as a module has been imported, without importing that module."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Sequence
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


class ImportHook:
    """A finder for `sys.meta_path` that calls `on_import` with the name of each of `modules` once that has run."""

    def __init__(self, modules: Collection[str], on_import: Callable[[str], None]) -> None:
        self._modules = modules
        self._on_import = on_import

    def install(self) -> None:
        """Watch future imports, and report the modules that are imported already."""
        sys.meta_path.insert(0, self)
        for name in self._modules:
            if name in sys.modules:
                self._on_import(name)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self._modules:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = _ReportingLoader(spec, self._on_import)  # type: ignore[assignment]  # it delegates
                return spec
        return None


class _ReportingLoader:
    """Stands in for a module's loader until the module runs, so the module itself sees only the real one."""

    def __init__(self, spec: ModuleSpec, on_import: Callable[[str], None]) -> None:
        self._spec = spec
        self._loader: Any = spec.loader
        self._on_import = on_import

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._spec.loader = module.__loader__ = self._loader
        self._loader.exec_module(module)
        self._on_import(self._spec.name)
