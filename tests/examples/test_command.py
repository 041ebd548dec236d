"""`tenfold example` lists the examples and copies them, and never overwrites anything."""

import json
import subprocess
import sys

from tenfold.examples.command import find_examples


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
