"""Lay out a command's help in two columns that fit a narrow terminal.

Typer's own table has six columns, and shortens the names of options to make room. Here a long name gets a line of its
own, and lines break only at spaces, so every option and variable can be copied whole. Typer does not export the types
of its contexts, so they appear here as `Any`.
"""

import re
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import typer
from typer.core import TyperCommand, TyperGroup

WIDTH_MIN = 50
WIDTH_MAX = 110
"""Longer lines are hard to read."""
NAME_WIDTH_MAX = 22
"""This leaves two thirds of 80 columns for the text."""
GAP = "  "
PLACEHOLDERS = {"int": "N", "float": "NUMBER", "path": "PATH", "dir": "DIR", "file": "FILE", "datetime": "DATETIME"}
"""By Typer's name of a type. The value of any other option is named after the option."""


class Row(NamedTuple):
    name: str
    text: str


def format_help_page(command: TyperCommand | TyperGroup, context: Any) -> str:
    """Return the help. `typer.echo` removes its bold type unless it prints to a terminal."""
    width = max(WIDTH_MIN, min(shutil.get_terminal_size().columns, WIDTH_MAX))
    usage = " ".join(["Usage:", context.command_path, *command.collect_usage_pieces(context)])
    blocks = [*_paragraphs(usage, width), *_paragraphs(command.help or "", width)]
    for heading, rows in _sections(command, context, command.get_params(context)).items():
        blocks.append("\n".join([typer.style(f"{heading}:", bold=True), *_format_rows(rows, width)]))
    return "\n\n".join([*blocks, *_paragraphs(command.epilog or "", width)])


def _sections(command: TyperCommand | TyperGroup, context: Any, parameters: Sequence[Any]) -> dict[str, list[Row]]:
    """Return the rows by heading: commands, arguments and then options."""
    sections: dict[str, list[Row]] = {}
    if isinstance(command, TyperGroup):
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            if child is not None and not child.hidden:
                summary = (child.short_help or child.help or "").partition("\n\n")[0]
                sections.setdefault(_heading(child, "Commands"), []).append(Row(name, summary))
    for kind, default_heading in (("argument", "Arguments"), ("option", "Options")):
        for parameter in parameters:
            if parameter.param_type_name == kind and (record := parameter.get_help_record(context)):
                name, text = record
                value = placeholder(parameter)
                row = Row(value if kind == "argument" else name.replace(parameter.display_type(context), value), text)
                sections.setdefault(_heading(parameter, default_heading), []).append(row)
    return sections


def placeholder(parameter: Any) -> str:
    """Return the name of a parameter's value, such as `N` where Typer would show `<int range>`."""
    if parameter.metavar:
        return str(parameter.metavar)
    type_name = str(parameter.display_type(None)).strip("<>")
    if "%" in type_name:  # the accepted date formats
        return "DATETIME"
    if "|" in type_name:  # the choices
        return type_name
    type_name = type_name.removeprefix("list[").rstrip("]").removesuffix(" range")
    return PLACEHOLDERS.get(type_name) or str(max(parameter.opts, key=len)).lstrip("-").upper()


def _heading(entry: object, default: str) -> str:
    return getattr(entry, "rich_help_panel", None) or default


def _format_rows(rows: Sequence[Row], width: int) -> Iterator[str]:
    name_width = min(max(len(row.name) for row in rows), NAME_WIDTH_MAX)
    for name, text in rows:
        name_lines = _wrap(name, width - len(GAP))
        first_column = name_lines.pop() if len(name) <= name_width else ""
        yield from (GAP + line for line in name_lines)
        for line in _wrap(text, width - name_width - 2 * len(GAP)):
            yield f"{GAP}{first_column:{name_width}}{GAP}{line}".rstrip()
            first_column = ""


def _paragraphs(text: str, width: int) -> list[str]:
    """Wrap each paragraph. A single line break is kept, as in a list."""
    paragraphs = [paragraph.splitlines() for paragraph in re.split(r"\n\n+", text) if paragraph]
    return ["\n".join(piece for line in lines for piece in _wrap(line, width)) for lines in paragraphs]


def _wrap(text: str, width: int) -> list[str]:
    return textwrap.wrap(" ".join(text.split()), width, break_long_words=False, break_on_hyphens=False) or [""]
