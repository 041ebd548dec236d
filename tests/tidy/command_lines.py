"""Checks that a command line would be accepted, without running it."""

import shlex
from functools import cache

from typer.main import get_command

from tenfold import compose


@cache
def command_tree(first_word):
    return get_command(compose([first_word]))


def parse(line):
    """Parse a command as the shell and the command line would, without running it."""
    lexer = shlex.shlex(line.translate({ord("["): "", ord("]"): ""}), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words = list(iter(lambda: (lexer.get_token() or "|").lstrip("|&<>;"), ""))
    name, command, context = "tenfold", command_tree(words[0]), None
    while command is not None:
        context = command.make_context(name, list(words), parent=context)
        remaining = [*context._protected_args, *context.args]
        name, command, words = (
            command.resolve_command(context, remaining) if hasattr(command, "commands") else ("", None, [])
        )
