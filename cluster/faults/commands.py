"""Which commands inject which fault, so that a command that cannot inject one can name those that can.

The commands' own lists are in packages that this one must not import. This table only gives advice, so a new
fault works without a row here. A test checks that the advice is true.
"""

from collections.abc import Mapping
from types import MappingProxyType

from tenfold.cluster.faults.kinds import ENDPOINT_KINDS, Kind

BY_HAND = "tenfold fault"
EXPLORE = "tenfold chaos explore"
TEST = "tenfold chaos test"
RUN = "tenfold chaos run"
SIMULATE = "tenfold sim run"

TOP_LEVEL_FAULTS = ("kill", "pause")
"""These are injected by hand with a command of their own, such as `tenfold kill`."""

_OF_NODES = ("kill", "pause", "partition", "latency", "bandwidth", "loss", "slow-disk", "disk-full", "clock")
_LONG = ("stalled-disk", "flapping", "chain", "star")
_IN_ROUNDS = ("damage", "members", "rolling", "wipe", "zone", "replicas", "standby", "kill-all", "power", "corrupt")
_OF_MOVES = ("lose-target", "hide-promotion")
_OF_HTTP_REQUESTS = ("double-submit", "overlap", "resend")
_ONLY_SIMULATED = """
    kill-leader power-all stop pause-leader isolate deafen split client-partition reset linger clog stall-disk
    stall-state failed-sync unreadable clock-jump clock-rate move at-election at-vote at-commit at-flush at-sync
    at-roll at-snapshot hunt seesaw strand old-leader slow-answers rival old-word client-away laggard lost-answers
    move-all flip stale-block flip-sealed corrupt older-folder join drain bury at-change succession
    at-transfer at-install at-step restart-majority late-request:client clock:client
"""
FAULTS_BY_COMMAND: Mapping[str, tuple[str, ...]] = MappingProxyType(
    {
        BY_HAND: tuple(Kind),
        EXPLORE: (*sorted(ENDPOINT_KINDS), "lose-request", "all-retries", "crash", "race", "stall", *_OF_HTTP_REQUESTS),
        TEST: (*TOP_LEVEL_FAULTS, "power", "wipe", "corrupt", *_LONG, *Kind),
        RUN: (*_OF_NODES, *_LONG, "client-partition", "holder", *_IN_ROUNDS, "replace", *_OF_MOVES),
        SIMULATE: (
            *_OF_NODES,
            *_LONG,
            "damage",
            "members",
            "wipe",
            "replicas",
            "power",
            *_OF_MOVES,
            *_ONLY_SIMULATED.split(),
        ),
    }
)
"""The standard names that each command accepts."""

NEAREST = MappingProxyType(
    {
        (TEST, "crash"): "here, kill:PROCESS kills one of your processes at a random time",
        (TEST, "stall"): "here, pause:PROCESS freezes one of your processes at a random time",
        (BY_HAND, "stop"): "`tenfold stop` stops a node, and `tenfold heal` ends all faults",
        (BY_HAND, "reset"): "`tenfold heal` ends all faults",
    }
)
"""What comes closest to a fault in a command that lacks it."""


def describe_other_commands(name: str, command: str) -> str:
    """Return advice for a fault that `command` refused, which names the commands that inject it.

    The result is empty if no command knows the name.
    """
    if name in FAULTS_BY_COMMAND[command]:
        return ""
    others = [f"tenfold {name}"] if name in TOP_LEVEL_FAULTS else []
    for other, faults in FAULTS_BY_COMMAND.items():
        if name in faults:
            others.append(f"{other} {name}" if other == BY_HAND else f"{other} --faults {name}")
    if not others:
        return ""
    advice = f"`{command}` cannot inject {name}; use {' or '.join(f'`{other}`' for other in others)}"
    nearest = NEAREST.get((command, name))
    return f"{advice}; {nearest}" if nearest else advice
