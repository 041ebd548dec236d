"""`tenfold docs` shows and finds the pages of the manual, and no other file."""

import json
import sys

import pytest
from rich.console import Console

from tenfold.client.cli.cluster.docs import app
from tenfold.client.cli.manual_view import format_page
from tenfold.client.cli.output import run_app
from tenfold.cluster import manual

QUEUES = """# Queues

A message has a visibility
timeout. See [the log](../internals/log.md#entries).

## Dead letters

```sh
# not a heading
```

### Redrive (again)

Retry it. Retry it later.

## Limits

| variable | meaning |
|---|---|
| `A_VERY_LONG_NAME_OF_A_VARIABLE_THAT_ENDS_IN_QZ` | [bold]one[/bold] |
"""
LOG = "# Retry log\n\n## Entries\n\n[Up](../services/queues.md), [here](#entries), [code](../../node/log.py).\n"
PAGES = {
    "services/queues": QUEUES,
    "guides/retries": "# Retry\n\n[News](../../CHANGELOG.md#020).\n",
    "services/blobs": "# Blobs\n\n## When to retry\n",
    "services/keys": "# Keys\n\nRetry.\n",
    "internals/queues": "# The queue engine\n",
    "internals/log": LOG,
    "../CHANGELOG": "# Changelog\n\n## 0.2.0\n\nRetry, retry. [Steps](docs/guides/retries.md), [code](node/log.py).\n",
}


@pytest.fixture(autouse=True)
def small_manual(tmp_path, monkeypatch):
    for name, markdown in PAGES.items():
        (tmp_path / "docs" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / f"docs/{name}.md").write_text(markdown)
    (tmp_path / "private.md").write_text("# Private\n")
    monkeypatch.setattr(manual, "DIRECTORY", tmp_path / "docs")


@pytest.fixture
def docs(capsys):
    """Run the command, and return its exit code, its output and its errors."""
    return lambda *arguments: (run_app(app, arguments), *capsys.readouterr())


def test_the_list_has_users_pages_first(docs):
    listed = json.loads(docs("--json")[1])
    names = ["retries", "blobs", "keys", "queues", "internals/log", "internals/queues", "changelog"]
    assert [entry["page"] for entry in listed] == names and listed[-2]["title"] == "The queue engine"
    assert "The queue engine" in docs()[1]


@pytest.mark.parametrize(
    ("typed", "name"),
    [
        ("queues", "services/queues"),
        ("docs/queues.md", "services/queues"),
        ("docs/services/queues.md", "services/queues"),
        ("internals/queues",) * 2,
        ("log.md", "internals/log"),
        ("changelog", "../CHANGELOG"),
        ("CHANGELOG.md", "../CHANGELOG"),
    ],
)
def test_a_pipe_gets_the_markdown_of_a_page(docs, typed, name):
    assert docs(typed) == (0, PAGES[name], "")


def test_a_section_has_its_subsections_and_ends_at_the_next_section(docs):
    assert json.loads(docs("queues#dead-letters", "--json")[1]) == {
        "page": "queues#dead-letters",
        "title": "Dead letters",
        "markdown": QUEUES[QUEUES.index("## Dead") : QUEUES.index("\n## Limits")],
    }


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["qeues"], "no page 'qeues'; did you mean queues?"),
        ([""], "no page ''"),
        (["internals"], "no page 'internals'"),
        (["nul\0"], "no page 'nul\\x00'"),
        (["queues#not-a-heading"], "its main sections are queues, dead-letters, limits"),
        (["../private.md"], "'../private.md' is outside the manual"),
        (["internals/../../private"], "is outside the manual"),
        (["{folder}/private.md"], "is outside the manual"),
        (["--search", " "], "--search: must not be empty"),
        (["--search", "dead", "letters"], "put a phrase of several words in quotes"),
    ],
)
def test_a_wrong_argument_is_a_usage_error(docs, tmp_path, arguments, message):
    code, output, errors = docs(*(argument.format(folder=tmp_path) for argument in arguments), "--json")
    assert (code, output) == (64, "") and message in errors


def test_a_search_ranks_titles_before_headings_before_counts_and_internals_and_the_changelog_last(docs):
    hits = json.loads(docs("--search", "RETRY", "--json")[1])
    sections = ["retries", "blobs#when-to-retry", "queues#redrive-again", "keys", "internals/log", "changelog#020"]
    assert [hit["section"] for hit in hits] == sections
    assert hits[2] == {"page": "queues", "title": "Queues", "section": "queues#redrive-again", "matches": 2}
    assert all(docs(section)[0] == 0 for section in sections)


def test_a_phrase_is_found_across_a_line_break(docs):
    code, output, _ = docs("--search", "visibility timeout")
    assert code == 0 and "`tenfold docs queues`" in output


@pytest.mark.parametrize("phrase", ["private", "log.md", "r.try"], ids=["outside", "a link's target", "a pattern"])
def test_a_search_that_finds_nothing_fails(docs, phrase):
    assert docs("--search", phrase, "--json") == (1, "", f"error: no page of the manual contains {phrase!r}\n")


def formatted(name, width):
    console = Console(width=width, color_system=None)
    with console.capture() as capture:
        console.print(format_page(manual.find_page(name)))
    return capture.get()


def test_a_link_shows_the_name_of_its_page():
    text = formatted("log#entries", 99)
    assert "Up (queues), here (internals/log#entries), code (node/log.py in the source)." in text
    assert "the log (internals/log#entries)" in formatted("queues", 99)
    assert "Steps (retries), code (node/log.py in the source)." in formatted("changelog", 99)
    assert "News (changelog#020)" in formatted("retries", 99)


def test_a_narrow_table_loses_no_text():
    text = formatted("queues#limits", 40)
    assert "QZ" in text and "[bold]one" in text and "…" not in text


def test_a_terminal_gets_the_formatted_page_in_a_pager_unless_it_asks_for_json(docs, monkeypatch):
    paged = []
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setattr("pydoc.pager", paged.append)
    monkeypatch.setenv("LESS", "R")
    monkeypatch.setenv("MANPAGER", "cat -u")
    assert docs("blobs") == (0, "", "")
    assert json.loads(docs("blobs", "--json")[1])["title"] == "Blobs"
    assert len(paged) == 1 and "When to retry" in paged[0] and "##" not in paged[0]


def test_a_terminal_gets_the_page_itself_if_the_pager_is_not_installed(docs, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("LESS", "R")
    monkeypatch.setenv("MANPAGER", "no-such-pager -R")
    code, output, _ = docs("blobs")
    assert code == 0 and "When to retry" in output and "##" not in output
