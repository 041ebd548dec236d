"""Finds the workloads by searching this package's folders, so that a new workload needs no entry in a list.

A workload is a set of clients that exercise one service during a chaos run, together with the checker of their results.

A folder is named after its workload. A workload that uses a third-party client is in a subfolder of its service, such
as `queue/sqs`. A folder may contain any of these modules:

workload.py    `WORKLOAD`: the workload and its checker
experiment.py  the workload's command under `chaos run`: the help text, `DEFAULTS` and `HIDDEN_OPTIONS`

The simulator's own workloads are found in the same way, in `sim/services`.
"""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType

from tenfold.cluster.lazy_mapping import LazyMapping

DEFAULT_WORKLOAD = "kv"
"""The default workload. It creates the clients of a simulated cluster and checks histories that name no workload."""

_ROOT = Path(__file__).parent.parent
_SEARCHED_PACKAGES = ("workloads", "sim/services")


def _module_names(module_name: str) -> dict[str, str]:
    """Return the full name of each module called `module_name`, by workload. The default workload is first."""
    paths = [path for package in _SEARCHED_PACKAGES for path in (_ROOT / package).rglob(f"{module_name}.py")]
    folders = [path.parent.relative_to(_ROOT) for path in paths]
    folders.sort(key=lambda folder: (folder.name != DEFAULT_WORKLOAD, folder.name))
    return {folder.name: ".".join(("tenfold.chaos.selftest", *folder.parts, module_name)) for folder in folders}


def workloads_with(module_name: str) -> list[str]:
    """Return the workloads that have a module called `module_name`, without importing the modules."""
    return list(_module_names(module_name))


def load_modules(module_name: str) -> Mapping[str, ModuleType]:
    """Return the modules called `module_name` by workload. Each is imported only when it is looked up."""
    full_names = _module_names(module_name)
    return LazyMapping(full_names, lambda workload: importlib.import_module(full_names[workload]))
