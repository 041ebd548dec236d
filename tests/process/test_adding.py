"""The tutorial docs/internals/adding-a-service.md works: its files, added to a copy of the tree, give a service."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.tidy import tree

BLOCK = re.compile(r"^```\w+ (\S+/\S+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE_COUNT = 9
LINES_MAX = 100


@pytest.fixture
def repository_copy(tmp_path):
    """A copy of the repository with the tutorial's files added."""
    for name in tree.files():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(tree.ROOT / name, tmp_path / name)
    shutil.copytree(tree.ROOT / "tenfold", tmp_path / "tenfold", symlinks=True, dirs_exist_ok=True)
    files = BLOCK.findall(tree.read("docs/internals/adding-a-service.md"))
    assert len(files) == FILE_COUNT and sum(text.count("\n") for _, text in files) < LINES_MAX
    for name, text in files:
        assert not (tmp_path / name).exists(), name
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.extended
def test_tutorial_adds_a_working_service(repository_copy):
    def run(command):
        environment = os.environ | {"PYTHONPATH": str(repository_copy)}
        process = subprocess.run(
            [sys.executable, "-m", *command.split()],
            cwd=repository_copy,
            env=environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert not process.returncode, f"{command}\n{process.stdout}\n{process.stderr}"
        return process.stdout

    subprocess.run(["git", "init", "--quiet"], cwd=repository_copy, check=True)
    run("tenfold.proto.generate")
    run("tenfold.client.generate")
    run("docs.generate")
    assert "### Counter.add" in (repository_copy / "docs/reference/python-counter.md").read_text()
    guards = "tests/tidy/test_code.py tests/tidy/test_python_api.py tests/client/cli/test_help.py"
    run(f"pytest -n 0 tests/extensions/counter tests/client/cli/test_advice.py {guards}")
    assert re.search(r"^Extensions:\n(  .*\n)*  counter ", run("tenfold --help"), re.MULTILINE)
    try:
        run("tenfold up --nodes 1 --protocols none")
        assert [run(f"tenfold counter {arguments}") for arguments in ("add a", "add a --by 4", "get a")] == [
            "1\n",
            "5\n",
            "5\n",
        ]
    finally:
        run("tenfold down --purge")
