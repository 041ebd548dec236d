"""The shortcut for plain values gives what Typer's own conversion gives."""

import pytest
import typer

from tenfold import compose
from tenfold.client.cli.plain_values import PlainConverter

VALUES = (
    *("0", "1", "7", "007", "70000", "1.5", "1.", "-1", "1e3", "1_0", " 1", "٣", "9" * 30, "nan", "10m"),
    *("", "text", "a/../b", ".", "/", "lease", "LEASE", "\udcff"),
)


def all_parameters(command):
    yield from command.params
    for subcommand in getattr(command, "commands", {}).values():
        yield from all_parameters(subcommand)


def outcome(converter, value, parameter):
    try:
        converted = converter.coerce(value, param=parameter, ctx=None)
    except Exception as error:
        return type(error), str(error)
    return type(converted), repr(converted)


@pytest.mark.parametrize("group", ["up", "kv", "queue", "fault"])
def test_every_parameter_converts_as_typer_does(group):
    parameters = list(all_parameters(typer.main.get_command(compose([group]))))
    assert len(parameters) > 20
    for parameter in parameters:
        plain = PlainConverter(parameter.get_runtime_param)
        is_repeatable = parameter.multiple or parameter.nargs == -1
        for value in (None, parameter.default, *((value,) if is_repeatable else value for value in VALUES)):
            expected = outcome(parameter.get_runtime_param(), value, parameter)
            assert outcome(plain, value, parameter) == expected, (parameter.name, value)
