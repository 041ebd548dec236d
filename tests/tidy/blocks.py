"""Find the runnable blocks of a page, and run them."""

import contextlib
import os
import re
import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import NamedTuple

from tests.tidy import tree

BLOCK = re.compile(
    r"^```(sh|python) run( slow)?( fails)?\n(.*?)^```$(?:\n\n```text output\n(.*?)^```$)?", re.MULTILINE | re.DOTALL
)
BLOCK_SECONDS_MAX = 300
OWN_PYTHON = Path(sys.executable)


class Block(NamedTuple):
    language: str
    slow: str
    fails: str
    code: str
    output: str


@cache
def runnable():
    blocks_by_document = {
        name: list(map(Block._make, BLOCK.findall(tree.read(name)))) for name in tree.markdown_files()
    }
    return {name: blocks for name, blocks in blocks_by_document.items() if blocks}


def can_run(code, directory):
    """Return False for an example of SQL if the host has no Postgres."""
    if "tenfold sql" not in code:
        return True
    from tenfold.extensions.postgres.engine import programs  # The core's quick tests import this module.

    with contextlib.suppress(LookupError):
        return bool(programs.find(directory))
    return False


def execute(language, code, directory, python=OWN_PYTHON):
    """Run a block in the virtual environment of `python`."""
    command = ["bash", "-eu", "-o", "pipefail", "-c", code] if language == "sh" else [python, "-c", code]
    environment = os.environ | {"PATH": f"{python.parent}{os.pathsep}{os.environ['PATH']}"}
    environment |= {"VIRTUAL_ENV": str(python.parents[1])}
    environment.pop("PYTEST_XDIST_WORKER", None)  # A document's pytest would take itself for a worker of this one.
    # The examples get the pytest plugin of this tree, whether or not its entry point is installed.
    environment |= {"PYTEST_ADDOPTS": "-p no:tenfold -p tenfold.pytest_plugin"}
    return subprocess.run(
        command,
        cwd=directory,
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        stdin=subprocess.DEVNULL,
        timeout=BLOCK_SECONDS_MAX,
    )


def is_quoted_from(quotation, output):
    """Return whether each line of `quotation` is a line of `output`, in order. `...` stands for any text."""
    lines = iter(output.splitlines())
    patterns = [".*".join(map(re.escape, line.split("..."))) for line in quotation.splitlines() if line != "..."]
    return all(any(re.fullmatch(pattern, line.rstrip()) for line in lines) for pattern in patterns)


def run_blocks(blocks, directory, python=OWN_PYTHON):
    try:
        for block in blocks:
            if not can_run(block.code, directory):
                continue
            print("running:", block.code.splitlines()[0], flush=True)
            result = execute(block.language, block.code, directory, python)
            assert result.returncode == (1 if block.fails else 0), f"{block.code}\n{result.stdout}"
            assert is_quoted_from(block.output, result.stdout), f"{block.output}\nis not in\n{result.stdout}"
    finally:
        if (directory / ".tenfold").exists():
            execute("sh", "tenfold down --purge", directory, python)
