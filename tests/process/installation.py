"""Install Tenfold as a user would, and run its commands."""

import os
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S, REPOSITORY


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """Install the wheel in a virtual environment that sees this one's packages, and return its `bin` folder."""
    root = tmp_path_factory.mktemp("installed")
    pip = [sys.executable, "-m", "pip", "--no-input", "--disable-pip-version-check"]
    offline = ["--quiet", "--no-deps", "--no-index"]
    run([*pip, "wheel", *offline, "--no-build-isolation", "--wheel-dir", root, REPOSITORY], root)
    (wheel,) = root.glob("tenfold-*.whl")
    venv.create(root / "venv", with_pip=False, symlinks=True)
    (packages,) = (root / "venv").glob("lib/python*/site-packages")
    site_packages = Path(pytest.__file__).parents[1]
    (packages / "present.pth").write_text(f"{site_packages}\n")
    run([*pip, "--python", root / "venv/bin/python", "install", *offline, "--ignore-installed", wheel], root)
    (packages / "proto").mkdir()
    (packages / "proto/__init__.py").write_text("OWNER = 'Google'\n")
    return root / "venv/bin"


def run(command, cwd, bin_folder=None):
    """Run a command with `bin_folder` first on the PATH, check that it succeeds, and return its output."""
    environment = os.environ | {"PATH": f"{bin_folder}{os.pathsep}{os.environ['PATH']}"}
    environment.pop("PYTHONPATH", None)
    process = subprocess.run(
        list(map(str, command)),
        cwd=cwd,
        env=environment,
        capture_output=True,
        text=True,
        timeout=2 * LIMIT_S,
    )
    assert process.returncode == 0, f"{command}\n{process.stdout}\n{process.stderr}"
    return process.stdout
