"""All commands by their path, and a parser that runs none."""

from docs.generate.cli import commands

COMMANDS = commands()


def parse(line):
    """Return the values of a command's parameters without running it."""
    path = max((path for path in COMMANDS if f"tenfold {line} ".startswith(f"{path} ")), key=len)
    return COMMANDS[path].make_context(path, line.split()[path.count(" ") :]).params
