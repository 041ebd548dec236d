"""Every command and parameter has a help text."""

import re

import pytest

from tenfold.chaos.selftest.service import CORE_SERVICES
from tests.client.cli.command_tree import COMMANDS, get_help

SENTENCES = re.compile(r"[A-Z].*\.", re.DOTALL)


def test_every_command_and_parameter_has_a_help_text():
    assert len(COMMANDS) > 100
    texts = {path: command.help for path, command in COMMANDS.items()}
    for path, command in COMMANDS.items():
        texts |= {f"{path} {parameter.opts[0]}": parameter.help for parameter in command.params}
    assert not [name for name, text in texts.items() if not SENTENCES.fullmatch(text or "")]


@pytest.mark.parametrize("command", ["", "up", "kv", "chaos run", "chaos nemesis", "queue create"])
def test_a_flag_shows_no_type(command, capsys):
    help_text = get_help(f"tenfold {command}", capsys)
    assert "--help" in help_text and "<bool>" not in help_text


def test_every_help_page_fits_80_columns_and_shows_each_option_whole(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for path, command in COMMANDS.items():
        command.get_help(command.context_class(command, info_name=path, **command.context_settings))
        page = capsys.readouterr().out
        assert max(map(len, page.splitlines())) <= 80, path
        options = [option for option in command.params if option.param_type_name == "option" and not option.hidden]
        names = {name for option in options for name in (*option.opts, *option.secondary_opts)}
        assert names <= set(re.findall(r"[\w-]+", page)) and "│" not in page, path
        assert not re.search(r"<(list|str|int|float|path)\b", page), path


def test_every_argument_has_a_name():
    parameters = ((path, parameter) for path, command in COMMANDS.items() for parameter in command.params)
    assert [
        path for path, parameter in parameters if parameter.param_type_name == "argument" and not parameter.metavar
    ] == []


def test_the_help_of_chaos_run_is_short_and_begins_with_the_common_options(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    help_text = get_help("tenfold chaos run", capsys)
    assert len(help_text.splitlines()) <= 70 and "rolling" in help_text, help_text
    assert re.findall(r"^  (--[\w-]+)", help_text, re.MULTILINE)[:4] == [
        "--workload",
        "--faults",
        "--duration",
        "--quick",
    ]


def test_the_help_names_the_core_workloads_of_the_simulator():
    (option,) = (parameter for parameter in COMMANDS["tenfold sim run"].params if parameter.name == "workload")
    assert {*CORE_SERVICES, "all"} <= set(re.findall(r"\w+", option.help))
