"""The examples in the documentation work.

A fenced block marked `sh run` or `python run` is executed in an empty directory with the project's commands on the
PATH. The blocks of one document run in order and share that directory. A block must succeed, or with the mark `fails`
exit with 1. The mark `slow` makes its page's test extended. A `text output` block that follows quotes its
output. Every `tenfold` command that a document shows on a line of its own must parse.
"""

import contextlib
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tenfold.cluster import manual
from tenfold.node.engines.postgres import programs
from tests.tidy import tree
from tests.tidy.blocks import runnable
from tests.tidy.command_lines import parse

COMMAND = re.compile(r"^(?: {4})?tenfold (.+?)(?: +#.*| {3,}.*)?$", re.MULTILINE)
"""A command line without its trailing comment or explanation."""
BLOCK_SECONDS_MAX = 300
EXTENDED_PAGES = frozenset(
    f"docs/{manual.find_page(page).path}.md"
    for page in (
        *("access", "backup", "blobs", "chaos", "edge", "faults", "firewall", "graph", "items", "operations"),
        "chaos-test",
        *("postgres", "pytest", "queues", "search", "search-mappings", "simulator", "streams", "test-your-program"),
    )
)
"""Pages with slow examples, whose commands also have tests of their own."""
ALONE_PAGES = frozenset({"docs/guides/failover.md"})
"""Pages whose examples must keep a rate."""


def can_run(code, directory):
    """Return False for an example of SQL if the host has no Postgres."""
    with contextlib.suppress(LookupError):
        return "tenfold sql" not in code or bool(programs.find(directory))
    return False


def execute(language, code, directory):
    command = ["bash", "-eu", "-o", "pipefail", "-c", code] if language == "sh" else [sys.executable, "-c", code]
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    environment |= {"VIRTUAL_ENV": sys.prefix}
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


def test_the_readme_has_something_to_run():
    assert "README.md" in runnable()


def test_the_readme_quotes_its_guarantees_from_the_generated_reference():
    rows = re.findall(r"^\| `\w+-[\w-]+` \|.*", tree.read("README.md"), re.MULTILINE)
    reference = tree.read("docs/reference/guarantees.md")
    assert rows
    assert [row for row in rows if row not in reference] == []


def test_no_marked_block_is_overlooked():
    for name in tree.markdown_files():
        blocks, text = runnable().get(name, []), tree.read(name)
        assert len(blocks) == len(re.findall(r"^```(?:sh|python) run", text, re.MULTILINE)), name
        assert sum(bool(block.output) for block in blocks) == text.count("\n```text output"), name


def is_quoted_from(quotation, output):
    """Return whether each line of `quotation` is a line of `output`, in order. `...` stands for any text."""
    lines = iter(output.splitlines())
    patterns = [".*".join(map(re.escape, line.split("..."))) for line in quotation.splitlines() if line != "..."]
    return all(any(re.fullmatch(pattern, line.rstrip()) for line in lines) for pattern in patterns)


@pytest.mark.parametrize(
    ("output", "expected"),
    [
        ("up\n100 stored\nn2 killed\n200 stored\n", True),
        ("n2 killed\n100 stored\n200 stored\n", False),
        ("100 stored\nn2 killed\n1200 stored\n", False),
    ],
)
def test_a_quotation_must_match_in_order(output, expected):
    assert is_quoted_from("100 stored\nn... killed\n...\n200 stored\n", output) is expected


def test_the_index_links_to_every_page():
    """The internals and the Python API have indexes of their own."""
    linked = {f"docs/{target}" for target in re.findall(r"\]\(([^)#]+)", tree.read("docs/README.md"))}
    pages = {
        name for name in tree.markdown_files() if re.fullmatch(r"docs/(?!internals/|reference/python-(?!api)).+", name)
    }
    assert pages - linked == {"docs/README.md"}


def test_a_failing_block_is_detected(tmp_path):
    assert execute("sh", "false\ntrue\n", tmp_path).returncode != 0
    assert execute("python", "raise SystemExit(3)", tmp_path).returncode == 3


def test_every_documented_command_parses():
    shown = [(name, line) for name in tree.markdown_files() for line in COMMAND.findall(tree.read(name))]
    assert len(shown) > 30
    for name, line in shown:
        try:
            parse(line)
        except Exception as error:
            raise AssertionError(f"{name}: tenfold {line}") from error


@pytest.mark.parametrize("line", ["kv got greeting", "up --node 3", "kv get greeting hello", "kill n1 --al | cat"])
def test_a_command_that_does_not_parse_is_detected(line):
    with pytest.raises(Exception, match=r"(?i)no such|unexpected"):
        parse(line)


def marks_of(name):
    if name in ALONE_PAGES:
        return [pytest.mark.alone]
    is_slow = name in EXTENDED_PAGES or any(block.slow for block in runnable()[name])
    return [pytest.mark.extended] if is_slow else []


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=marks_of(name)) for name in sorted(runnable()) if name != "README.md"],
)
def test_the_examples_of_a_document_run(name, tmp_path):
    run_blocks(runnable()[name], tmp_path)


@pytest.mark.alone
def test_the_whole_readme_runs_in_order(tmp_path):
    run_blocks(runnable()["README.md"], tmp_path)
    assert "<html" in (tmp_path / "build/bench/replication.html").read_text()


def run_blocks(blocks, directory):
    try:
        for block in blocks:
            if not can_run(block.code, directory):
                continue
            result = execute(block.language, block.code, directory)
            assert result.returncode == (1 if block.fails else 0), f"{block.code}\n{result.stdout}"
            assert is_quoted_from(block.output, result.stdout), f"{block.output}\nis not in\n{result.stdout}"
    finally:
        if (directory / ".tenfold").exists():
            execute("sh", "tenfold down --purge", directory)
