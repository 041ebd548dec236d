"""The options of `chaos run` and `sim run` that take several values, and the variants that those values stand for."""

import re
from collections.abc import Container, Mapping
from typing import Any, NamedTuple

import typer

from tenfold.client.cli.command import was_passed
from tenfold.cluster.errors import invalid
from tenfold.cluster.faults.durations import to_seconds
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.topology import ELECTION_TIMEOUT_MS_MAX, ELECTION_TIMEOUT_MS_MIN

INTEGER_OPTIONS = ("nodes", "replicas", "shards")
VARIABLE_OPTIONS = (*INTEGER_OPTIONS, "election_timeout", "leaders", "lock_ttl", "sync_time")
VALUES_MAX = 6
"""More columns fit neither a terminal nor the page."""
INTEGER = re.compile(r"[+-]?[0-9]{1,9}")


class Choice(NamedTuple):
    """One value of the varied option, with all options of its variant. `note` says if it runs with another value."""

    value: int | str | None
    options: Mapping[str, Any]
    note: str = ""


def typed_words(context: typer.Context, except_for: Container[str]) -> list[str]:
    """Return the words of the command line after the command's name, except for these parameters."""
    words: list[str] = []
    for parameter in context.command.params:
        if (name := parameter.name) and name not in except_for and was_passed(context, name):
            value = context.params[name]
            if isinstance(value, bool):
                words.append((parameter.opts if value else parameter.secondary_opts)[0])
            else:
                words += [*parameter.opts[: parameter.param_type_name == "option"], str(value)]
    return words


def split_variants(options: Mapping[str, Any]) -> tuple[str | None, list[Choice]]:
    """Return the option that has several values, if any, and a choice for each. Raises InvalidArgument."""
    values = {name: _split(name, str(options[name])) for name in VARIABLE_OPTIONS if options.get(name) is not None}
    shared = {**options, **{name: own[0] for name, own in values.items()}}
    varied = [name for name, own in values.items() if len(own) > 1]
    if not varied:
        return None, [Choice(None, shared)]
    name, *others = varied
    if others:
        raise invalid(others[0], f"only one option may have several values, and --{name.replace('_', '-')} has too")
    return name, [_choose(name, value, shared) for value in values[name]]


def _split(name: str, text: str) -> list[int | str]:
    words = [word.strip() for word in text.split(",")]
    if len(words) > VALUES_MAX:
        raise invalid(name, f"{len(words)} values, at most {VALUES_MAX}")
    if len(words) > 1 and not all(words):
        raise invalid(name, f"{text!r} has an empty value")
    if name in INTEGER_OPTIONS and not all(map(INTEGER.fullmatch, words)):
        raise invalid(name, f"{text!r} must be a whole number, or several with commas between them")
    values: list[int | str] = [int(word) if name in INTEGER_OPTIONS else word for word in words]
    if len(set(values)) < len(values):
        raise invalid(name, f"{text!r} has a value twice; --repeat sets how often each runs")
    return values


def _choose(name: str, value: int | str, shared: Mapping[str, Any]) -> Choice:
    """Round an election timeout to whole ticks. So `1s,1001ms` is a control, which shows what noise alone does."""
    if name == "election_timeout":
        timeout_ms = round(to_seconds(name, value) * 1000, 3)
        if timeout_ms % DEFAULT.tick_ms and ELECTION_TIMEOUT_MS_MIN < timeout_ms < ELECTION_TIMEOUT_MS_MAX:
            rounded = f"{round(timeout_ms / DEFAULT.tick_ms) * DEFAULT.tick_ms}ms"
            note = f"The election timeout {value} runs as {rounded}, because it has steps of {DEFAULT.tick_ms}ms."
            return Choice(value, {**shared, name: rounded}, note)
    return Choice(value, {**shared, name: value})
