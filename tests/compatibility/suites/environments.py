"""Create a virtual environment for a user's suite."""

import subprocess
import sys
from pathlib import Path


def create_environment(root, python, *requirements):
    uv = Path(sys.executable).with_name("uv")
    subprocess.run([uv, "venv", "--quiet", "--python", python, ".venv"], cwd=root, check=True)
    subprocess.run([uv, "pip", "install", "--quiet", "--python", ".venv", *requirements], cwd=root, check=True)
