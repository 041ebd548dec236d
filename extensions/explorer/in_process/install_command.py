"""The shell command that installs packages in a project's environment. Tenfold only prints it."""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

DRIVER_PACKAGES = {
    "psycopg2": "psycopg2-binary",
    "psycopg": "psycopg[binary]",
    "asyncpg": "asyncpg",
    "pg8000": "pg8000",
}
"""The drivers for Postgres by their modules, each in a form that needs no compiler."""


def install_command(interpreter: str, packages: Sequence[str]) -> str:
    environment = Path(interpreter).parent.parent
    with_pip = shlex.join([interpreter, "-m", "pip", "install", *packages])
    lacks_pip = (environment / "pyvenv.cfg").exists() and not any(environment.glob("lib/*/site-packages/pip"))
    if not lacks_pip:
        return with_pip
    if shutil.which("uv"):
        return shlex.join(["uv", "pip", "install", "--python", interpreter, *packages])
    return f"{shlex.quote(interpreter)} -m ensurepip && {with_pip}"
