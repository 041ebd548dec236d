"""The examples in the documentation work.

A fenced block marked `sh run` or `python run` is executed in an empty directory with the project's commands on the
PATH. The blocks of one document run in order and share that directory. A block must succeed, or with the mark `fails`
exit with 1. A `text output` block that follows quotes its
output. Every `tenfold` command that a document shows on a line of its own must parse. tests/readme runs the README.
"""

import re
from subprocess import CompletedProcess

import pytest

from tenfold.chaos.selftest.checkers.node_health import STARVED
from tenfold.chaos.selftest.history import CLUSTER, FORMAT, MAGIC, Header, Recorder
from tests.tidy import tree
from tests.tidy.blocks import execute, is_quoted_from, is_undecided_on_a_starved_host, run_blocks, runnable
from tests.tidy.command_lines import parse

COMMAND = re.compile(r"^(?: {4})?tenfold (.+?)(?: +#.*| {3,}.*)?$", re.MULTILINE)
"""A command line without its trailing comment or explanation."""
ALONE_PAGES = frozenset({"docs/guides/chaos-test.md"})
"""Pages whose examples must keep a rate, or expect the verdict ok."""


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


@pytest.mark.parametrize(
    ("exit_code", "verdict", "is_starved", "is_accepted"),
    [
        (2, "unknown", True, True),
        (2, "unknown", False, False),
        (3, "violation", True, False),
        (4, "unknown", True, False),
    ],
)
def test_only_an_unknown_verdict_on_a_starved_host_is_accepted(tmp_path, exit_code, verdict, is_starved, is_accepted):
    history = tmp_path / "history.jsonl"
    recorder = Recorder(history, Header(MAGIC, FORMAT, seed=1))
    recorder.record(CLUSTER, "info", STARVED if is_starved else "led", node="n1")
    recorder.close()
    result = CompletedProcess("tenfold", exit_code, f"verdict: {verdict}\n")
    assert is_undecided_on_a_starved_host(result, [history]) is is_accepted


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


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=pytest.mark.timed if name in ALONE_PAGES else ())
        for name in sorted(runnable().keys() - {"README.md"})
    ],
)
def test_the_examples_of_a_document_run(name, tmp_path):
    run_blocks(runnable()[name], tmp_path)
