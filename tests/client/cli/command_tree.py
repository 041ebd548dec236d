"""All commands by their path, and a parser that runs none."""

from docs.generate.cli import commands
from tenfold import compose
from tenfold.client.cli.output import run_app

COMMANDS = commands()


def parse(line):
    """Return the values of a command's parameters without running it."""
    path = max((path for path in COMMANDS if f"tenfold {line} ".startswith(f"{path} ")), key=len)
    return COMMANDS[path].make_context(path, line.split()[path.count(" ") :]).params


def get_help(path, capsys):
    arguments = [*path.split()[1:], "--help"]
    assert run_app(compose(arguments), arguments, "tenfold") == 0
    return capsys.readouterr().out
