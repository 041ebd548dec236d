"""The examples in the documentation work.

A fenced block marked `sh run` or `python run` is executed in an empty directory with the project's commands on the
PATH. The blocks of one document run in order and share that directory. A block must succeed, or with the mark `fails`
exit with 1. The mark `slow` makes its page's test extended. A `text output` block that follows quotes its
output. Every `tenfold` command that a document shows on a line of its own must parse. tests/readme runs the README.
"""

import re

import pytest

from tenfold.cluster import manual
from tests.tidy import tree
from tests.tidy.blocks import execute, is_quoted_from, run_blocks, runnable
from tests.tidy.command_lines import parse

COMMAND = re.compile(r"^(?: {4})?tenfold (.+?)(?: +#.*| {3,}.*)?$", re.MULTILINE)
"""A command line without its trailing comment or explanation."""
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
TIMED_PAGES = frozenset({"docs/guides/ci.md"})
"""Slow pages that expect the verdict ok, which takes a host without other clusters."""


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
    if name in TIMED_PAGES:
        return [pytest.mark.extended, pytest.mark.timed]
    is_slow = name in EXTENDED_PAGES or any(block.slow for block in runnable()[name])
    return [pytest.mark.extended] if is_slow else []


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=marks_of(name)) for name in sorted(runnable()) if name != "README.md"],
)
def test_the_examples_of_a_document_run(name, tmp_path):
    run_blocks(runnable()[name], tmp_path)
