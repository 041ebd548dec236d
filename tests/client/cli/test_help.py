"""Every command and parameter has a help text, and old names still work."""

import re

import pytest

from tenfold import LocalCluster, compose
from tenfold.chaos.selftest.service import CORE_SERVICES
from tenfold.client.cli.output import run_app
from tenfold.client.stream.group import OwnedPartition
from tenfold.cluster import renamed
from tenfold.cluster.errors import InvalidArgument
from tenfold.proto.gen.stream_group_pb2 import GroupPart
from tests.client.cli.command_tree import COMMANDS, get_help, parse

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
        assert "<list[" not in page, path


def test_chaos_run_shows_its_presets_and_options(capsys):
    help_text = get_help("tenfold chaos run", capsys)
    assert "rolling" in help_text and "--workload" in help_text and "--load" not in help_text


def test_the_help_names_the_core_workloads_of_the_simulator():
    (option,) = (parameter for parameter in COMMANDS["tenfold sim run"].params if parameter.name == "workload")
    assert {*CORE_SERVICES, "all"} <= set(re.findall(r"\w+", option.help))


OLD_OPTIONS = {
    "--deadline-s": "kv get key {} 3",
    "--doors": "up {} redis",
    "--open": "up {}",
    "--room": "cache configure 1 {}=64MB",
    "--load": "chaos run any {} queue",
    "--done": "queue receive jobs {}",
    "--once": "queue send jobs body {} id",
    "--kept": "stream create topic {} 1h",
    "--kept-bytes": "stream change topic {} 100",
    "--data-shards": "sim run {} 3",
    "--looks": "queue top {} 2",
}


@pytest.mark.parametrize("option", renamed.OPTIONS, ids=lambda option: option.old)
def test_an_old_option_means_the_same_as_the_new_one(option):
    line = OLD_OPTIONS[option.old]
    assert parse(line.format(option.old)) == parse(line.format(option.new)) != parse(line.partition(" {}")[0])
    assert not any(option.old in parameter.opts for command in COMMANDS.values() for parameter in command.params)


@pytest.mark.parametrize("name", renamed.COMMANDS, ids=lambda name: name.old)
def test_an_old_command_is_hidden_and_takes_the_same_parameters(name):
    old, new = (COMMANDS[name.where].commands[word] for word in (name.old, name.new))
    assert old.hidden and not new.hidden
    assert [parameter.opts for parameter in old.params] == [parameter.opts for parameter in new.params]


def test_a_required_argument_is_passed_by_position_or_under_one_of_its_names():
    part = GroupPart()
    assert OwnedPartition(part, 7, 0.0).committed_offset == 7
    assert OwnedPartition(part, told=7, now=0.0).committed_offset == 7
    assert OwnedPartition(part, committed_offset=7, now=0.0).committed_offset == 7
    with pytest.raises(InvalidArgument, match="committed_offset: `told` is the old name"):
        OwnedPartition(part, told=7, committed_offset=7, now=0.0)
    with pytest.raises(TypeError, match="'committed_offset'"):
        OwnedPartition(part, now=0.0)
    with pytest.raises(TypeError, match="'now'"):
        OwnedPartition(part, 7)


def test_an_argument_is_passed_under_one_of_its_names():
    for arguments in ({"protocols": ["redis"], "auth": False}, {"doors": ["redis"], "closed": False}):
        settings = LocalCluster(**arguments).launcher.choose_settings(None)
        assert (settings.only, settings.secret) == (["redis"], "")
    with pytest.raises(InvalidArgument, match="protocols: `doors` is the old name"):
        LocalCluster(protocols=["redis"], doors=["s3"])


def test_a_misspelled_option_gets_no_old_name_as_a_suggestion(capsys):
    arguments = ["up", "--node", "3"]
    assert run_app(compose(arguments), arguments, "tenfold") == 64
    message = capsys.readouterr().err
    assert "--nodes" in message and "--open" not in message
