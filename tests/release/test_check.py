"""The release check resumes where it stopped, and passes only when every test of every target has passed."""

import sys
from pathlib import Path

import pytest

from tests.release import check
from tests.release.journal import Entry, read_journal, write_journal
from tests.tidy import tree

MAKEFILE = f"""
suite:
\t{sys.executable} -m pytest -p xdist.plugin -n $(WORKERS) $(TESTS)
other:
\techo other >> ran
"""
SUITE = """
import os, pytest

TROUBLE = os.environ["TROUBLE"]

@pytest.fixture(autouse=True)
def record(request):
    with open("ran", "a") as file:
        print(request.node.name, file=file)
    yield
    assert (TROUBLE, request.node.name) != ("teardown", "test_second")

def test_first(): ...

def test_second():
    assert TROUBLE != "failure"
    if TROUBLE == "xfail":
        pytest.xfail()
    if TROUBLE == "crash":
        os._exit(1)
"""


@pytest.fixture
def release_check(tmp_path, monkeypatch, capsys):
    """Run the check in a small project. Return its exit code, what ran, and the result and counts of the suite."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tree.ROOT))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("Makefile").write_text(MAKEFILE)
    Path("test_suite.py").write_text(SUITE)

    def run(*options, trouble="", workers=0):
        monkeypatch.setenv("TROUBLE", trouble)
        monkeypatch.setenv("WORKERS", str(workers))
        Path("ran").write_text("")
        code = check.main(["suite", "other", *options])
        cells = capsys.readouterr().out.splitlines()[-2].split("|")
        return code, Path("ran").read_text().split(), " ".join(cell.strip() for cell in cells[2:6])

    return run


@pytest.mark.long
@pytest.mark.parametrize(
    ("trouble", "workers", "row"),
    [
        ("failure", 1, "failed 1 1 0"),
        ("teardown", 0, "failed 1 1 0"),
        ("xfail", 0, "undecided 1 0 1"),
        ("crash", 0, "failed 1 0 0"),
    ],
)
def test_a_second_release_check_repeats_only_the_test_that_did_not_pass(release_check, trouble, workers, row):
    assert release_check(trouble=trouble, workers=workers) == (1, ["test_first", "test_second", "other"], row)
    assert release_check(workers=workers) == (0, ["test_second"], "passed 2 0 0")
    assert release_check("--again", "other") == (0, ["other"], "passed 2 0 0")


@pytest.mark.long
def test_the_report_of_a_failure_is_kept_after_its_test_has_passed(release_check):
    release_check(trouble="failure")
    assert release_check()[0] == 0
    (log,) = Path("build").rglob("failures.log")
    assert "test_second at" in log.read_text() and "assert 'failure' != 'failure'" in log.read_text()


def test_the_release_check_does_not_pass_while_a_target_has_not_run(release_check):
    assert release_check("--run", "other") == (1, ["other"], "not run 0 0 0")


def test_the_release_check_refuses_an_unknown_target(release_check, capsys):
    with pytest.raises(SystemExit):
        release_check("--again", "suit")
    assert "'suit' is not one of its targets, which are suite, other" in capsys.readouterr().err


def test_a_journal_line_that_was_cut_short_is_ignored(tmp_path):
    path, entry = tmp_path / "journal", Entry("test_a", "passed", "abc", 1.0)
    write_journal(path, [entry, entry])
    path.write_text(path.read_text()[:-9])
    assert read_journal(path) == [entry]
