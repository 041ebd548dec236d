"""`tenfold pytest` turns off the plugin of the project's own Tenfold only if that has no explorer to share."""

import json
import os
import subprocess
import sys

import pytest

from tenfold.extensions.explorer.pytest_explore.project import INSPECT


def has_old_plugin(*options, **variables):
    command = [sys.executable, "-P", *options, "-c", INSPECT]
    output = subprocess.run(command, env=os.environ | variables, capture_output=True, check=True).stdout
    return json.loads(output)["has_old_plugin"]


def test_the_plugin_of_this_version_stays_on():
    assert not has_old_plugin()


@pytest.mark.parametrize(("folder", "is_old"), [("chaos/programs/in_process/pytest_plugin", False), ("chaos", True)])
def test_the_plugin_of_an_earlier_release(tmp_path, folder, is_old):
    (tmp_path / "tenfold" / folder).mkdir(parents=True)
    (tmp_path / "tenfold/__init__.py").touch()
    assert has_old_plugin("-S", PYTHONPATH=str(tmp_path)) is is_old
