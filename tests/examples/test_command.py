"""`tenfold example` lists the examples and copies them, and never overwrites anything."""

import json
import subprocess
import sys

import pytest

from tenfold.cluster import installation
from tenfold.examples.command import _preparation_steps, find_examples


def example(*words):
    return subprocess.run([sys.executable, "-m", "tenfold", "example", *words], capture_output=True, text=True)


def test_every_example_is_listed_and_has_a_readme():
    listed = json.loads(example("--json").stdout)["examples"]
    assert {"tickets", "rides", "reports"} <= {entry["name"] for entry in listed}
    for entry in listed:
        folder = find_examples()[entry["name"]]
        assert entry["summary"] and (folder / "README.md").is_file()
        assert f"({entry['name']}/README.md)" in (folder.parent / "README.md").read_text()


def test_a_copy_is_not_overwritten(tmp_path):
    copy = tmp_path / "mine"
    assert example("rides", "--out", copy).returncode == 0
    assert sorted(path.name for path in copy.iterdir()) == ["README.md", "experiment.yaml", "rides.py"]
    (copy / "rides.py").write_text("edited")
    result = example("rides", "--out", copy)
    assert result.returncode == 64 and "already exists" in result.stderr
    assert (copy / "rides.py").read_text() == "edited"


def test_an_unknown_name_is_refused_with_the_choices(tmp_path):
    result = example("../bugs", "--out", tmp_path / "mine")
    assert result.returncode == 64 and "tickets" in result.stderr and not (tmp_path / "mine").exists()


@pytest.mark.parametrize(
    ("has_pip", "is_activated", "steps"),
    [
        (True, True, ["{0}/python -m pip install 'tenfold[examples]'"]),
        (False, False, ["uv pip install --python {0}/python 'tenfold[examples]'", 'export PATH={0}:"$PATH"']),
    ],
    ids=["venv", "uv tool"],
)
def test_the_advice_reaches_the_environment_of_tenfold(has_pip, is_activated, steps, tmp_path, monkeypatch):
    for environment in ("tool", "system"):
        (tmp_path / environment).mkdir()
        (tmp_path / environment / "python").touch(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "tool/python"))
    monkeypatch.setenv("PATH", str(tmp_path / ("tool" if is_activated else "system")))
    monkeypatch.setattr(installation, "find_spec", lambda _: has_pip or None)
    assert _preparation_steps() == [step.format(tmp_path / "tool") for step in steps]
