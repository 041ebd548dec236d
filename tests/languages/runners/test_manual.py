"""The tests of docs/guides/pytest.md pass with the commands that it shows, and fail once their fix is removed."""

import re
import shutil
import subprocess
import sys
from os import environ
from pathlib import Path

import pytest

from tests.languages.programs import SOURCES, built
from tests.process.command import REPOSITORY

PAGE = REPOSITORY / "docs/guides/pytest.md"
FIX = " on conflict do nothing"
TIMEOUT_S = 600


def create_project(runner, directory):
    """Create what a user's project has already: its dependencies."""
    if runner == "Jest":
        shutil.copy(SOURCES / "runners/node/package.json", directory)
        (directory / "node_modules").symlink_to(built("runners", "node") / "node_modules")
    elif runner == "JUnit":
        shutil.copy(SOURCES / "runners/junit/pom.xml", directory)
    else:
        module = (SOURCES / "postgres/go/go.mod").read_text()
        (directory / "go.mod").write_text(re.sub(r".*quickstart.*\n", "", module))
        shutil.copy(SOURCES / "postgres/go/go.sum", directory)


@pytest.mark.parametrize("has_fix", [True, False])
@pytest.mark.parametrize("runner", ["Jest", "JUnit", "Go"])
def test_the_example_of_a_runner(runner, has_fix, tmp_path):
    section = PAGE.read_text().partition(f"\n## {runner}\n")[2]
    source, command = re.findall(r"^```\w+\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[:2]
    create_project(runner, tmp_path)
    path = tmp_path / source.partition("\n")[0].removeprefix("// ")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(source if has_fix else source.replace(FIX, ""))
    variables = environ | {"PATH": f"{Path(sys.executable).parent}:{environ['PATH']}"}
    process = subprocess.run(
        command, shell=True, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    log = "".join(log.read_text() for log in tmp_path.glob("build/**/logs/command.log"))
    assert process.returncode == (0 if has_fix else 1), process.stdout + process.stderr + log
    assert "lose-reply postgres (by a command) hit 1 request" in process.stdout, process.stdout + log
    assert ("duplicate key" in log) is not has_fix, log
