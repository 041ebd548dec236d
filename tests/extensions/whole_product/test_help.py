"""The reference and the help are checked against the code."""

import re

import pytest

from docs.generate import __main__ as generator
from docs.generate import cli
from tests.client.cli.command_tree import COMMANDS, get_help
from tests.tidy import tree


@pytest.mark.long
def test_an_outdated_reference_page_fails_the_check(tmp_path, capsys):
    docs = tmp_path / "docs"
    assert generator.main([], docs) == 0
    assert generator.main(["--check"], docs) == 0
    page = docs / "reference/limits.md"
    page.write_text(page.read_text().replace("**4 KiB**", "**8 KiB**"))
    assert generator.main(["--check"], docs) == 1
    assert "out of date: reference/limits.md;" in capsys.readouterr().err


def describing_section(name, path, sections):
    """Follow the links from a command to the section that should describe one of its options."""
    section = sections[path]
    if link := re.search(rf"`{name}`.*: See \[(.*)\]", section):
        return sections[f"tenfold {link[1]}"]
    if f"[{name}]" in section or (name in cli.COMMON_OPTIONS and cli.ALL_COMMON_OPTIONS in section):
        return sections["Common options"]
    if (link := re.search(r"All parameters of \[(.*)\]", section)) and not re.search(rf"\* `{name}[ `]", section):
        return describing_section(name, f"tenfold {link[1]}", sections)
    return section


def test_each_option_is_described_with_its_command_or_where_that_links():
    headings_and_texts = re.split(r"^#+ (.*)$", "\n".join(cli.blocks()), flags=re.MULTILINE)[1:]
    sections = dict(zip(headings_and_texts[::2], headings_and_texts[1::2], strict=True))
    for path, command in COMMANDS.items():
        if hasattr(command, "commands"):
            continue
        for option in (parameter for parameter in command.params if parameter.param_type_name == "option"):
            name = option.opts[0]
            section = describing_section(name, path, sections)
            description = " ".join((option.help or "").partition(" Default: ")[0].split())
            assert re.search(rf"^\* `{name}[ `].*{re.escape(description)}", section, re.MULTILINE), (path, name)


def test_the_help_lists_users_benchmarks_and_the_contributors_guide_all_others(capsys):
    in_help = re.findall(r"^  ([a-z-]+)  ", get_help("tenfold bench", capsys), re.MULTILINE)
    assert in_help == ["load", "scale", "replication", "failover", "quorums", "compare", "diff"]
    section = tree.read("CONTRIBUTING.md").partition("## Benchmarks")[2].partition("\n## ")[0]
    hidden = set(COMMANDS["tenfold bench"].commands) - set(in_help)
    assert hidden == set(re.findall(r"`([a-z][a-z-]+)`", section))


@pytest.mark.parametrize("command", ["search", "sql"])
def test_a_flag_shows_no_type(command, capsys):
    help_text = get_help(f"tenfold {command}", capsys)
    assert "--help" in help_text and "<bool>" not in help_text
