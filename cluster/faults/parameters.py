"""The parameters that faults take, as the command line, experiment files, Python and the dashboard spell them."""

import inspect
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, StrEnum, auto
from typing import Any

from tenfold.cluster.faults.durations import require_unit, to_seconds
from tenfold.cluster.formats.sizes import to_bytes_per_s

Nodes = str | Iterable[str]
"""One node, several nodes separated by commas, or a list of nodes."""


class Direction(StrEnum):
    """Which traffic a network fault affects, seen from the rule's nodes."""

    IN = "in"
    OUT = "out"
    BOTH = "both"


class ValueType(Enum):
    """What a parameter holds."""

    DURATION = auto()
    BYTE_RATE = auto()
    NODES = auto()
    DIRECTION = auto()
    NAME = auto()
    NUMBER = auto()
    INTEGER = auto()
    FLAG = auto()


@dataclass(frozen=True, slots=True)
class Parameter:
    """One setting of a fault."""

    name: str
    """The argument in Python, and the key in an experiment file."""
    field: str
    """The field of `Rule` that it sets."""
    type: ValueType
    default: object
    """It is `...` if the command line and Python require a value."""
    help: str
    label: str = ""
    """Its label in the dashboard's form, which leaves out a parameter that has none."""
    typical: str = ""
    """The value with which the dashboard's form starts. An experiment uses it for a value that is left out."""
    flag: str = ""
    """The option of the command line, if that differs from the name."""
    needs_unit: bool = False
    """Whether a duration that is written as text must have a unit."""

    @property
    def option(self) -> str:
        return self.flag or f"--{self.name.replace('_', '-')}"

    def to_keyword(self) -> inspect.Parameter:
        """Return it as a keyword-only parameter of a function."""
        default = inspect.Parameter.empty if self.default is ... else self.default
        return inspect.Parameter(self.name, inspect.Parameter.KEYWORD_ONLY, default=default)

    def parse(self, value: Any) -> Any:
        """Convert an argument to the value of the rule's field. Raises InvalidArgument."""
        if self.type is ValueType.DURATION:
            if self.needs_unit:
                require_unit(self.name, value)
            return to_seconds(self.name, value)
        if self.type is ValueType.BYTE_RATE:
            return to_bytes_per_s(self.name, value)
        if self is CODE and type(value) is int:  # such as 503 or 40001
            return str(value)
        return split_nodes(value or ()) if self.type is ValueType.NODES else value


def split_nodes(*groups: Nodes) -> tuple[str, ...]:
    """Flatten node names that are given singly, in lists, or separated by commas."""
    texts = [text for group in groups for text in ([group] if isinstance(group, str) else group)]
    return tuple(name.strip() for text in texts for name in str(text).split(","))


def delay(typical: str) -> Parameter:
    help_text = "Delay by this much, such as 80ms. The unit is required."
    return Parameter("by", "amount_s", ValueType.DURATION, ..., help_text, "Delay", typical, needs_unit=True)


def mode(examples: str) -> Parameter:
    help_text = f"Choose a form of the fault: {examples}. Default: the first that the operation has."
    return Parameter("mode", "mode", ValueType.NAME, "", help_text, "Mode")


def peers(flag: str, action: str) -> Parameter:
    help_text = f"{action} these comma-separated nodes. Default: all others."
    return Parameter("peers", "peers", ValueType.NODES, "", help_text, "Other side", flag=flag)


DURATION = Parameter(
    "duration", "duration_s", ValueType.DURATION, "5m", "End the fault after this long, such as 30s.", flag="--for"
)
JITTER = Parameter(
    "jitter",
    "jitter_s",
    ValueType.DURATION,
    "0ms",
    "Vary each delay by up to this much in either direction. The unit is required.",
    needs_unit=True,
)
DIRECTION = Parameter(
    "direction",
    "direction",
    ValueType.DIRECTION,
    Direction.BOTH,
    "Affect traffic to the nodes (in), from the nodes (out), or in both directions.",
    "Direction",
)
LIMIT = Parameter(
    "limit",
    "bytes_per_s",
    ValueType.BYTE_RATE,
    ...,
    "Carry at most this many bytes a second, such as 1MB or 500kB. Units are powers of 1024.",
    "Bytes a second",
    "1MB",
)
PERCENT = Parameter(
    "percent", "percent", ValueType.NUMBER, ..., "Lose this percentage of the packets, such as 5.", "Percent", "5"
)
WITH_CLIENTS = Parameter(
    "with_clients",
    "with_clients",
    ValueType.FLAG,
    False,
    "Keep each client that declares a zone on that zone's side of the cut. The target must be whole zones.",
)
SKEW = Parameter(
    "skew",
    "amount_s",
    ValueType.DURATION,
    "0s",
    "Set the wall clock ahead by this, or back as in -5m. The unit is required.",
    "Skew",
    "5m",
    needs_unit=True,
)
CLOCK_RATE = Parameter("rate", "clock_rate", ValueType.NUMBER, 1.0, "Run the clock at this multiple of real time.")
CODE = Parameter(
    "code", "code", ValueType.NAME, "", "Return this error, such as READONLY. Default: a retriable one.", "Error code"
)
APPLIED = Parameter("applied", "applied", ValueType.FLAG, False, "Execute the request before it fails.", "Applied")

REQUEST_FILTER = (
    Parameter(
        "op", "op", ValueType.NAME, "", "Affect only this operation, such as SendMessage. Default: all.", "Operation"
    ),
    Parameter(
        "resource",
        "resource",
        ValueType.NAME,
        "",
        "Affect only this queue, bucket, table, topic, key or index; * matches any text. Default: all.",
    ),
)
"""These say which requests an endpoint fault matches."""
REQUEST_CHOICE = (
    Parameter("rate", "rate", ValueType.NUMBER, 1.0, "Affect this share of the requests, 0 to 1.", "Share of requests"),
    Parameter("skip", "skip", ValueType.INTEGER, 0, "Let this many matching requests pass first."),
    Parameter(
        "first", "first", ValueType.INTEGER, None, "Affect at most this many requests in the cluster. Default: all."
    ),
    Parameter("writes_only", "writes_only", ValueType.FLAG, False, "Affect only requests that change data."),
)
"""These choose among the matching requests. For the random faults of an experiment, the seed chooses instead."""
SEED = Parameter(
    "seed", "seed", ValueType.INTEGER, None, "Make --rate choose the same requests in every run. Default: random."
)
AT_NODES = Parameter(
    "nodes", "nodes", ValueType.NODES, "", "Affect only these comma-separated nodes. Default: all.", flag="--node"
)
