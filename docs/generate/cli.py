"""The command-line reference: every command with the text of its `--help`."""

import re
from collections.abc import Iterator
from itertools import filterfalse
from typing import Any, NamedTuple

from typer.main import get_command

from docs.generate.markdown import bullets, code_list, paragraph, table
from tenfold import compose
from tenfold.chaos.run_command.presets import PRESETS
from tenfold.client.cli.help_page import placeholder
from tenfold.client.cli.output import Exit
from tenfold.client.cli.typer_classes import RootGroup
from tenfold.cluster.service_names import all_spellings

COMMON_OPTIONS = ("--dir", "--deadline", "--json")
ALL_COMMON_OPTIONS = "[COMMON]"
LINK_SAVING_WORDS_MIN = 6
"""Descriptions are repeated unless a link to them is shorter by this many words."""
INHERITED_PARAMETERS_MIN = 4
"""A command that takes all the parameters of an earlier one says so instead of naming them, if there are so many."""
EXIT_CODES = {
    Exit.OK: "The command succeeded.",
    Exit.FAILED: "The operation failed, or a check found a violation.",
    Exit.UNKNOWN: "The outcome is unknown: a write may or may not have been applied, or a check reached no verdict.",
    Exit.NEVER_HEALED: "The cluster did not recover after a chaos experiment or a simulation.",
    Exit.CRASH: "The command hit a bug. Set `TENFOLD_TRACEBACK=1` to print the traceback.",
    Exit.USAGE: "An argument or option is invalid.",
}

JSON_EXCEPTIONS = (
    ("`kv load`", "The counts of acknowledged, failed, unknown and malformed records, even if it fails or is stopped."),
    ("`kv watch`", "One document per event and line. After an interrupt, a last document holds the resume token."),
    ("`queue top`, `stream top`, `stream consume`, `trace`", "One document per refresh, record or request."),
    ("`chaos`, `doctor`, `rebalance`", "Their findings, whether those are good or bad."),
)


class Parameter(NamedTuple):
    """An option or an argument. `syntax` is Markdown, and `default` may be empty."""

    name: str
    syntax: str
    description: str
    default: str

    @property
    def identity(self) -> tuple[str, str]:
        """What is the same in all commands that share the parameter."""
        return self.syntax, self.description

    def __str__(self) -> str:
        return f"{self.syntax}: {self.description}" + (f" Default: {self.default}." if self.default else "")


class Described:
    """What the page has said about the commands so far."""

    def __init__(self) -> None:
        self.first_uses: dict[tuple[str, str], tuple[str, str]] = {}
        """The command that describes a parameter, and the default there, by the parameter's identity."""
        self.parameters_by_command: dict[str, set[Parameter]] = {}

    def largest_subset(self, parameters: list[Parameter]) -> tuple[str, set[Parameter]]:
        """Return the earlier command with the most parameters, all of which are among these, and its parameters."""
        subsets = [
            path
            for path, earlier in self.parameters_by_command.items()
            if len(earlier) >= INHERITED_PARAMETERS_MIN and earlier.issubset(parameters)
        ]
        if not subsets:
            return "", set()
        largest = max(subsets, key=lambda path: len(self.parameters_by_command[path]))
        return largest, self.parameters_by_command[largest]

    def name_and_other_default(self, parameter: Parameter) -> str:
        """Return a parameter's name, with its default if that is not the one with which it was described."""
        _, first_default = self.first_uses[parameter.identity]
        if parameter.default == first_default:
            return f"`{parameter.name}`"
        return f"`{parameter.name}` (default: {parameter.default or 'none'})"


def commands() -> dict[str, Any]:
    """Return every visible command and group by its full name, each group before its commands, and the core first."""
    return dict(_walk("tenfold", get_command(compose([], complete=True))))


def _walk(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield path, command
    children = getattr(command, "commands", {})
    for name in command.list_commands(None) if isinstance(command, RootGroup) else children:
        if not children[name].hidden:
            yield from _walk(f"{path} {name}", children[name])


def blocks() -> Iterator[str]:
    tree = commands()
    yield "# Command-line reference"
    yield paragraph(
        """Commands print their result to standard output, and progress, warnings and errors to standard error. Put `--`
        before an argument that starts with a dash. `tenfold --version` prints the version."""
    )
    yield paragraph(
        """In a terminal, tables and reports are wrapped to its width, or to `COLUMNS`. A pipe gets each row on one
        line."""
    )
    spellings = "; ".join(", ".join(f"`{spelling}`" for spelling in service) for service in all_spellings())
    yield paragraph(f"Wherever a command takes the name of a service, these spellings mean the same: {spellings}.")
    top_level = [path for path in tree if path.count(" ") == 1]
    yield paragraph(f"The commands are {', '.join(_link(path) for path in top_level)}.")
    yield "## JSON output"
    yield paragraph(
        """With `--json`, standard output holds one JSON document and nothing else. A command that fails prints none,
        and the last line of standard error is the error. These commands differ:"""
    )
    yield table(("Command", "Output"), JSON_EXCEPTIONS)
    yield "## Common options"
    common = [option for option in _options(tree["tenfold kv get"]) if option.name in COMMON_OPTIONS]
    yield f"A command's usage line names those of these options that it takes, or has `{ALL_COMMON_OPTIONS}` for all:"
    yield bullets(map(str, common))
    yield paragraph(
        """Its other options follow below that line. One that several commands share is described with the first of
        them, and the others link to it. A flag is off unless a default is given."""
    )
    yield paragraph(
        """An option whose value is `DURATION` takes a number of seconds, or a number with one of the units `ms`, `s`,
        `m`, `h`, `d` and `w`, such as `10m`. Delays, clock skews, round trips and ages always need the unit."""
    )
    yield "## Exit codes"
    yield table(("Code", "Meaning"), ((str(code.value), EXIT_CODES[code]) for code in Exit))
    yield "[`tenfold chaos test`](chaos-test.md#verdicts) has rules of its own for the codes 1 and 2."
    described = Described()
    for path, command in list(tree.items())[1:]:
        yield f"{'##' if path.count(' ') == 1 else '###'} {path}"
        yield from map(paragraph, command.help.split("\n\n"))
        if path == "tenfold chaos run":
            yield table(("Preset", "Runs"), [(f"`{name}`", preset.summary) for name, preset in PRESETS.items()])
        if not hasattr(command, "commands"):
            yield from _usage(path, command, common, described)


def _link(path: str) -> str:
    return f"[{path.removeprefix('tenfold ')}](#{path.replace(' ', '-')})"


def _usage(path: str, command: Any, common: list[Parameter], described: Described) -> Iterator[str]:
    """Yield a command's usage line and parameters."""
    arguments = [argument for argument in command.params if argument.param_type_name == "argument"]
    options = _options(command)
    words = [f"[{option.name}]" for option in options if option in common]
    if len(words) == len(common):
        words = [ALL_COMMON_OPTIONS]
    yield f"`{' '.join([path, *words, *map(_argument_usage, arguments)])}`"
    parameters = [argument for argument in map(_argument, arguments) if not _is_obvious(argument, path)]
    parameters += [option for option in options if option not in common]
    yield bullets(_entries(path, parameters, described))


def _entries(path: str, parameters: list[Parameter], described: Described) -> Iterator[str]:
    """Yield the list of a command's parameters, with links for those that are `described` already, and add the rest."""
    earlier_path, inherited = described.largest_subset(parameters)
    described.parameters_by_command[path] = set(parameters)
    parameters_by_command: dict[str, list[Parameter]] = {path: []}
    for parameter in filterfalse(inherited.__contains__, parameters):
        first_path, _ = described.first_uses.setdefault(parameter.identity, (path, parameter.default))
        parameters_by_command.setdefault(first_path, []).append(parameter)
    for first_path, shared in parameters_by_command.items():
        link = f"{', '.join(map(described.name_and_other_default, shared))}: See {_link(first_path)}."
        saving = sum(len(str(parameter).split()) for parameter in shared) - len(link.split())
        if first_path == path or saving < LINK_SAVING_WORDS_MIN:
            yield from map(str, shared)
        else:
            yield link
    if inherited:
        yield f"All parameters of {_link(earlier_path)}."


def _is_obvious(parameter: Parameter, path: str) -> bool:
    """Return whether an argument's description only spells out its name, as in "QUEUE: The name of the queue"."""
    noun = path.split()[1] if parameter.name.startswith("NAME") else parameter.name.lower().removesuffix("...")
    descriptions = (f"The {noun}.", f"The {noun}s.", f"The name of the {noun}.", f"The names of the {noun}s.")
    return not parameter.default and parameter.description in descriptions


def _argument_usage(argument: Any) -> str:
    name = placeholder(argument)
    return name if argument.required or name.startswith("[") else f"[{name}]"


def _options(command: Any) -> list[Parameter]:
    return [_option(option) for option in command.params if option.param_type_name == "option"]


def _argument(argument: Any) -> Parameter:
    return Parameter(placeholder(argument), f"`{placeholder(argument)}`", *_description_and_default(argument))


def _option(option: Any) -> Parameter:
    value = "" if option.is_flag else f" {placeholder(option)}"
    low, high = (None if limit is None else _number(limit) for limit in (option.min, option.max))
    limits = "" if low is None else f" Minimum: {low}." if high is None else f" Range: {low} to {high}."
    syntax = code_list(name + value for name in (*option.opts, *option.secondary_opts))
    if option.required:
        syntax += " (required)"
    description, default = _description_and_default(option)
    return Parameter(option.opts[0], syntax, description + limits, default)


def _number(value: float) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value)


def _description_and_default(parameter: Any) -> tuple[str, str]:
    """A help text that ends with "Default: ..." describes a default that is not a plain value."""
    help_text = parameter.help or ""
    if stated := re.fullmatch(r"(.*) Default: (.*)\.", help_text):
        return stated[1], stated[2]
    return help_text, "" if parameter.required else _default(parameter)


def _default(parameter: Any) -> str:
    default = parameter.default
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    if isinstance(default, bool):
        return "on" if default else ""
    if default in (None, "", b""):
        return ""
    return f"`{default:g}`" if isinstance(default, float) else f"`{default}`"
