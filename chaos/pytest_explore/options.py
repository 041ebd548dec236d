"""Validate the plugin's command-line options and the arguments of its marker."""

from __future__ import annotations

from argparse import Namespace
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec
import pytest

from tenfold.chaos.explore.accepted import read_accepted
from tenfold.chaos.pytest_explore.messages import PROCESS
from tenfold.chaos.pytest_explore.replay_file import ReplayFile, read_replay
from tenfold.chaos.user_test.options import parse_duration_option
from tenfold.chaos.user_test.selection import CRASH, parse_selection
from tenfold.cluster.errors import TenfoldError, invalid

MARKER = "tenfold_explore"
DEFAULT_BUDGET_S = 600.0
DEFAULT_TIMEOUT_S = 30.0


@dataclass(frozen=True)
class Options:
    is_enabled: bool
    budget_s: float
    timeout_s: float
    faults: str | None
    strict: bool
    accepted: frozenset[str]
    replay: ReplayFile | None
    standard_ports: bool


class MarkerArguments(msgspec.Struct, forbid_unknown_fields=True):
    enabled: bool = True
    faults: str | None = None
    strict: bool | None = None


def parse_options(arguments: Namespace) -> Options:
    """Raises UsageError."""
    try:
        replay = read_replay(Path(arguments.tenfold_replay)) if arguments.tenfold_replay else None
        standard_ports = arguments.tenfold_standard_ports or (replay is not None and replay.standard_ports)
        if standard_ports and (getattr(arguments, "numprocesses", 0) or getattr(arguments, "tx", ())):
            raise invalid("--tenfold-standard-ports", "the workers of xdist cannot share ports; add -n 0")
        return Options(
            is_enabled=bool(arguments.tenfold_explore or arguments.tenfold_replay),
            budget_s=parse_duration_option("--tenfold-budget", arguments.tenfold_budget) or DEFAULT_BUDGET_S,
            timeout_s=parse_duration_option("--tenfold-timeout", arguments.tenfold_timeout) or DEFAULT_TIMEOUT_S,
            faults=_check_faults(arguments.tenfold_faults),
            strict=arguments.tenfold_strict,
            accepted=read_accepted(Path(arguments.tenfold_accepted) if arguments.tenfold_accepted else None),
            replay=replay,
            standard_ports=standard_ports,
        )
    except TenfoldError as error:
        raise pytest.UsageError(error.message) from None


def options_for(item: pytest.Item, options: Options) -> Options:
    """Apply a test's marker. Raises UsageError."""
    marker = item.get_closest_marker(MARKER)
    if marker is None:
        return options
    try:
        if marker.args:
            raise invalid("arguments", "must have names, as in enabled=False")
        arguments = msgspec.convert(marker.kwargs, MarkerArguments)
        faults = _check_faults(arguments.faults) or options.faults
    except (TenfoldError, msgspec.ValidationError) as error:
        raise pytest.UsageError(f"{item.nodeid}: the marker `{MARKER}`: {error}") from None
    strict = options.strict if arguments.strict is None else arguments.strict
    return replace(options, is_enabled=arguments.enabled, faults=faults, strict=strict)


def _check_faults(text: str | None) -> str | None:
    if any(choice.name == CRASH for choice in parse_selection(text, (), [PROCESS]).choices):
        raise invalid("faults", "a test cannot be crashed; use `tenfold chaos explore` for that")
    return text
