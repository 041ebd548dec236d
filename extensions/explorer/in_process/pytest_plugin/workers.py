"""Count the workers of xdist, and start each in a network namespace of its own."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from typing import Any


def count_workers(options: Mapping[str, Any]) -> int:
    """Return how many workers the session has, in the controller as in a worker. `options` are pytest's."""
    if "PYTEST_XDIST_WORKER_COUNT" in os.environ:
        return int(os.environ["PYTEST_XDIST_WORKER_COUNT"])
    typed = options.get("numprocesses")
    if isinstance(typed, str):  # xdist has not yet replaced `auto` or `logical`.
        return os.cpu_count() or 1
    return typed or len(options.get("tx") or ())


def isolate_workers(specs: Sequence[Any], prefix: Sequence[str]) -> None:
    """Put `prefix` before the interpreter of each local worker. `specs` are execnet's descriptions of the workers."""
    for spec in specs:
        if prefix and spec.popen:
            spec.python = f"{shlex.join(prefix)} {spec.python or shlex.quote(sys.executable)}"
