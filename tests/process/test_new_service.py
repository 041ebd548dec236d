"""A new service needs no edit elsewhere, and the data of a missing one is not lost. The steps are in toy_extension."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.command import LIMIT_S, REPOSITORY

pytestmark = pytest.mark.long

TOY = Path(__file__).with_name("toy_extension")


@pytest.fixture
def extensions(tmp_path):
    """The empty folder `extensions` of a package `tenfold` whose other parts are those of the repository."""
    folder = tmp_path / "site/tenfold/extensions"
    folder.mkdir(parents=True)
    for part in (REPOSITORY / "tenfold").iterdir():
        if part.name not in ("extensions", "__pycache__"):
            (folder.parent / part.name).symlink_to(part)
    (tmp_path / "site/tests").symlink_to(REPOSITORY / "tests")
    return folder


def run_step(name, directory):
    environment = os.environ | {"PYTHONPATH": str(directory / "site")}
    command = [sys.executable, "-m", "tests.process.toy_extension.program", name]
    process = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=LIMIT_S)
    assert not process.returncode, process.stderr


def test_a_new_store_has_every_shared_concern_and_its_data_outlasts_it(extensions, tmp_path):
    (extensions / "counter/engine").mkdir(parents=True)
    (extensions / "counter/extension.json").write_text('{"summary": "Counters."}')
    shutil.copy(TOY / "store.py", extensions / "counter/engine")
    run_step("use_counter", tmp_path)
    shutil.rmtree(extensions)
    run_step("miss_counter", tmp_path)
    assert not (tmp_path / "restored").exists()


def test_files_of_a_missing_service_are_not_left_out_silently(extensions, tmp_path):
    extensions.rmdir()
    run_step("miss_postgres", tmp_path)
