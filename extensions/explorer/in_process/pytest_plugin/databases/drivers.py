"""Notice that the project lacks a driver for Postgres, and say how to install it."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from importlib.util import find_spec

from ...install_command import DRIVER_PACKAGES, install_command

FAILED_IMPORT = re.compile(r"(?:No module named '|Error loading )(psycopg2|psycopg|asyncpg|pg8000)[' ]")
"""The second wording is Django's."""


def require_driver(drivers: Sequence[str]) -> str:
    """Return the first of these modules that is installed. Raises ModuleNotFoundError."""
    for driver in drivers:
        if find_spec(driver):
            return driver
    raise ModuleNotFoundError(f"No module named '{drivers[0]}'", name=drivers[0])


def advise_on_driver(error: str) -> str | None:
    """Return what to do, if the text of an error shows that a driver is missing."""
    failed = FAILED_IMPORT.search(error)
    if failed is None:
        return None
    return f"a driver for Postgres is missing; run: {install_command(sys.executable, [DRIVER_PACKAGES[failed[1]]])}"
