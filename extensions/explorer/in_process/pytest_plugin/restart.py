"""Start pytest again in a network namespace, which a running process with threads cannot enter.

The explorer decides that this is needed, and gives the words that create the namespace. pytest's process then replaces
itself with those words and its own command line, as it was before any `conftest.py` could change something.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import NoReturn

import pytest

from .interrupts import hold_interrupts


def find_restart_obstacle(config: pytest.Config) -> str | None:
    """Return why this process cannot be started again, or None."""
    if "PYTEST_XDIST_WORKER" in os.environ:
        return "a worker of xdist has found the marker too late for that, so add --tenfold-isolate"
    arguments = [os.fsencode(argument) for argument in config.invocation_params.args]
    command_line = _read_own("cmdline")
    is_whole_program = _is_run_by_pytest() and command_line[len(command_line) - len(arguments) :] == arguments
    return None if is_whole_program else "pytest runs inside another program, so use `tenfold pytest`"


def _is_run_by_pytest() -> bool:
    """Return whether the main module is pytest's own. A program that calls `pytest.main` must not run twice."""
    path = os.path.normpath(getattr(sys.modules["__main__"], "__file__", ""))
    return path.endswith(f"{os.sep}pytest{os.sep}__main__.py") or os.path.basename(path) in ("pytest", "py.test")


def restart(config: pytest.Config, prefix: Sequence[str]) -> NoReturn:
    """Replace this process with `prefix`, followed by the command that has started it."""
    if capture := config.pluginmanager.get_plugin("capturemanager"):
        capture.stop_global_capturing()  # It has replaced the standard descriptors.
    sys.stdout.flush()
    sys.stderr.flush()
    os.chdir(config.invocation_params.dir)
    environment = dict(entry.partition(b"=")[::2] for entry in _read_own("environ") if entry.find(b"=") > 0)
    _interpreter, *words = map(os.fsdecode, _read_own("cmdline"))
    hold_interrupts()
    os.execve(prefix[0], [*prefix, sys.executable, *words], environment)


def _read_own(name: str) -> list[bytes]:
    """Return the words or the variables with which this process was started."""
    with open(f"/proc/self/{name}", "rb") as file:
        return file.read().split(b"\0")[:-1]
