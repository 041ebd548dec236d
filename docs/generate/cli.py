"""The command-line reference: every command with the text of its `--help`."""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

from typer.main import get_command

from docs.generate.markdown import code_list, paragraph, table
from tenfold import compose
from tenfold.chaos.run_command.presets import PRESETS
from tenfold.client.cli.output import Exit
from tenfold.client.cli.typer_classes import RootGroup
from tenfold.cluster.service_names import all_spellings

COMMON_OPTIONS = ("--dir", "--deadline", "--json")
SHARING_COMMANDS_MIN = 3
"""An option that so many commands of a group have in the same form is described once, with the group."""
EXIT_CODES = {
    Exit.OK: "The command succeeded.",
    Exit.FAILED: "The operation failed, or a check found a violation.",
    Exit.UNKNOWN: "The outcome is unknown: a write may or may not have been applied, or a check reached no verdict.",
    Exit.NEVER_HEALED: "The cluster did not recover after a chaos experiment or a simulation.",
    Exit.CRASH: "The command hit a bug. Set `TENFOLD_TRACEBACK=1` to print the traceback.",
    Exit.USAGE: "An argument or option is invalid.",
}

Row = tuple[str, str, str]

JSON_EXCEPTIONS = (
    ("`kv load`", "The counts of acknowledged, failed, unknown and malformed records, even if it fails or is stopped."),
    ("`kv watch`", "One document per event and line. After an interrupt, a last document holds the resume token."),
    ("`queue top`, `stream top`, `stream consume`, `trace`", "One document per refresh, record or request."),
    ("`chaos`, `doctor`, `rebalance`", "Their findings, whether those are good or bad."),
)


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
    top_level = [(path, command) for path, command in tree.items() if path.count(" ") == 1]
    purposes = [
        (f"[`{path}`](#{path.replace(' ', '-')})", command.help.split("\n\n")[0]) for path, command in top_level
    ]
    yield table(("Command", "Purpose"), purposes)
    yield "## JSON output"
    yield paragraph(
        """With `--json`, standard output holds one JSON document and nothing else. A command that fails prints none,
        and the last line of standard error is the error. These commands differ:"""
    )
    yield table(("Command", "Output"), JSON_EXCEPTIONS)
    yield "## Common options"
    yield table(("Option", "Default", "Description"), map(_option_row, _common(tree).values()))
    yield paragraph(
        """An option whose value is `DURATION` takes a number of seconds, or a number with one of the units `ms`, `s`,
        `m`, `h`, `d` and `w`, such as `10m`. Delays, clock skews, round trips and ages always need the unit."""
    )
    yield "## Exit codes"
    yield table(("Code", "Meaning"), ((str(code.value), EXIT_CODES[code]) for code in Exit))
    yield "[`tenfold chaos test`](chaos-test.md#verdicts) has rules of its own for the codes 1 and 2."
    shared = {name: option.help for name, option in _common(tree).items()}
    for path, command in list(tree.items())[1:]:
        yield f"{'##' if path.count(' ') == 1 else '###'} {path}"
        yield from map(paragraph, command.help.split("\n\n"))
        if path == "tenfold chaos run":
            yield table(("Preset", "Runs"), [(f"`{name}`", preset.summary) for name, preset in PRESETS.items()])
        if not hasattr(command, "commands"):
            group = path.rpartition(" ")[0]
            yield from _parameters(path, command, shared, _group_rows(tree[group], shared) if " " in group else [])
        elif rows := _group_rows(command, shared):
            yield "Several of its commands have these options:"
            yield table(("Option", "Default", "Description"), rows)


def _common(tree: dict[str, Any]) -> dict[str, Any]:
    return {option.opts[0]: option for option in tree["tenfold kv get"].params if option.opts[0] in COMMON_OPTIONS}


def _options(command: Any) -> list[Any]:
    return [parameter for parameter in command.params if parameter.param_type_name == "option"]


def _group_rows(group: Any, shared: dict[str, str]) -> list[Row]:
    """Return the options that a group describes for its commands. Of an option's forms, that is the most frequent."""
    counts = Counter(
        (option.opts[0], _option_row(option))
        for command in group.commands.values()
        if not command.hidden and not hasattr(command, "commands")
        for option in _options(command)
        if (option.opts[0], option.help) not in shared.items()
    )
    rows: dict[str, Row] = {}
    for (name, row), count in counts.most_common():
        if count >= SHARING_COMMANDS_MIN:
            rows.setdefault(name, row)
    return list(rows.values())


def _parameters(path: str, command: Any, shared: dict[str, str], group_rows: list[Row]) -> Iterator[str]:
    arguments = [parameter for parameter in command.params if parameter.param_type_name == "argument"]
    options = _options(command)
    of_group = [option for option in options if _option_row(option) in group_rows]
    common = [option for option in options if (option.opts[0], option.help) in shared.items()]
    usage = [_metavar(argument) if argument.required else f"[{_metavar(argument)}]" for argument in arguments]
    yield f"Usage: `{' '.join([path, '[OPTIONS]', *usage])}`"
    rows = [(f"`{_metavar(argument)}`", *_default_and_description(argument)) for argument in arguments]
    rows += [_option_row(option) for option in options if option not in common and option not in of_group]
    yield table(("Parameter", "Default", "Description"), rows)
    if of_group:
        anchor = path.rpartition(" ")[0].replace(" ", "-")
        yield f"Options of [the group](#{anchor}): {code_list(option.opts[0] for option in of_group)}."
    if common:
        yield f"Common options: {code_list(option.opts[0] for option in common)}."


def _metavar(parameter: Any) -> str:
    """Return the placeholder of a parameter's value: `INT` where the help shows `<int>`."""
    if parameter.metavar:
        return str(parameter.metavar)
    shown = str(parameter.display_type(None)).strip("<>")
    if "%" in shown:  # the accepted date formats
        return "DATETIME"
    return shown if "|" in shown else shown.removeprefix("list[").rstrip("]").removesuffix(" range").upper()


def _option_row(option: Any) -> Row:
    value = "" if option.is_flag else f" {_metavar(option)}"
    low, high = option.min, option.max
    limits = "" if low is None else f" Minimum: {low:g}." if high is None else f" Range: {low:g} to {high:g}."
    names = code_list(name + value for name in (*option.opts, *option.secondary_opts))
    default, description = _default_and_description(option)
    return names, default, description + limits


def _default_and_description(parameter: Any) -> tuple[str, str]:
    """A help text that ends with "Default: ..." describes a default that is not a plain value."""
    help_text = parameter.help or ""
    if stated := re.fullmatch(r"(.*) Default: (.*)\.", help_text):
        return stated[2], stated[1]
    return _default(parameter), help_text


def _default(parameter: Any) -> str:
    default = parameter.default
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    if isinstance(default, bool):
        return "on" if default else "off"
    if default in (None, "", b""):
        return ""
    return f"`{default:g}`" if isinstance(default, float) else f"`{default}`"
