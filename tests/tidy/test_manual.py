"""Whatever refers a user to the manual does so with `tenfold docs`, and names a page that exists."""

import ast
import posixpath
import re
import tomllib

import pytest

from tenfold.cluster import manual
from tests.tidy import tree

REFERENCE = re.compile(r"""(?:docs_command\(["']|tenfold docs (?!PAGE))(\w[\w/#-]*)""")
PATH_OF_A_PAGE = re.compile(r"\bdocs/[\w/-]+\.md")
"""A user who has installed the package has no such file."""


def is_product(name):
    return not name.startswith(("tests/", "docs/generate/", "docs/site/"))


def visible_strings(module):
    """Return the strings that a user may see: all but docstrings, of which those of commands are their help."""
    hidden = {node.value for node in ast.walk(module) if isinstance(node, ast.Expr)}
    for node in ast.walk(module):
        if any(ast.unparse(decorator).startswith("command(") for decorator in getattr(node, "decorator_list", ())):
            hidden.discard(getattr(node.body[0], "value", None))
    constants = [node for node in ast.walk(module) if isinstance(node, ast.Constant) and node not in hidden]
    return [node.value for node in constants if isinstance(node.value, str)]


def test_every_page_is_listed():
    pages = {name for name in tree.markdown_files() if name.startswith("docs/")}
    assert {f"docs/{page.path}.md" for page in manual.all_pages()} == pages | {"docs/../CHANGELOG.md"}


def test_the_wheel_has_the_changelog_where_the_manual_reads_it():
    wheel = tomllib.loads(tree.read("pyproject.toml"))["tool"]["hatch"]["build"]["targets"]["wheel"]
    page = manual.find_page("changelog")
    assert page.markdown == tree.read("CHANGELOG.md")
    assert wheel["force-include"]["CHANGELOG.md"] == posixpath.normpath(f"{wheel['sources']['docs']}/{page.path}.md")


def test_no_two_pages_share_a_name():
    names = manual.page_names()
    assert len(names) == len(set(names))


def test_every_page_that_a_message_or_a_document_names_exists():
    references = {page for name in filter(is_product, tree.text_files()) for page in REFERENCE.findall(tree.read(name))}
    assert {"cassandra", "compatibility", "faults"} <= references
    for reference in references:
        assert manual.find_page(reference).name == reference


@pytest.mark.long
def test_no_message_help_text_or_lesson_names_a_page_by_its_path():
    mentions = [name for name in filter(is_product, tree.text_files()) if PATH_OF_A_PAGE.search(tree.read(name))]
    in_code = [name for name in mentions if name.endswith(".py")]
    assert not [name for name in in_code if any(map(PATH_OF_A_PAGE.search, visible_strings(tree.syntax(name))))]
    assert not [name for name in mentions if name.startswith("extensions/lessons/lessons/")]
    assert not [name for name in mentions if re.match(r"examples/\w+/README", name)], "`tenfold example` copies these"


def test_the_help_of_a_command_is_visible_and_other_docstrings_are_not():
    source = '"module"\ndef f():\n "function"\n print(f"message {1}")\n@command(app)\ndef g():\n "help"'
    assert sorted(visible_strings(ast.parse(source))) == ["help", "message "]
