"""The steps of sequences as data, which histories and the simulator's case files store."""

from enum import StrEnum

import msgspec

from tenfold.chaos.selftest.history import Json

CONTENTS = "contents"
"""The operation of every table that reads all of a sequence's objects."""
REMOVE = "remove"
"""The operation of every table that deletes them."""
RETRY = "retry"
"""The operation of every table that repeats earlier writes, which must not take effect again."""
TOO_OLD = "the sequence was too old"
"""The note of the step at which a sequence was dropped for its age."""
NAME_PREFIX = "seq-"
"""The names of all objects of sequences contain this."""


class Loss(StrEnum):
    """What happens to the first reply that the cluster gives to each write of a step."""

    NONE = "none"
    AT_ONCE = "lost"
    IN_FAULT = "lost in the next fault"


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """One operation. Its arguments depend on no reply, so any step can be left out."""

    operation: str
    arguments: dict[str, Json] = {}
    loss: Loss = Loss.NONE
    at_s: float = 0.0
    """When a step that has run began, in seconds since the start of all sequences."""

    def __str__(self) -> str:
        arguments = ", ".join(f"{name}={value!r}" for name, value in self.arguments.items())
        loss = "" if self.loss is Loss.NONE else f" [first reply {self.loss}]"
        return f"{self.operation}({arguments}){loss}"


class Script(msgspec.Struct, frozen=True):
    """A sequence that has run, in the form in which the simulator replays and shrinks it."""

    table: str
    number: int
    steps: tuple[Step, ...]


class Program(msgspec.Struct, frozen=True):
    """What a sequence has called on the cluster, as lines of Python."""

    set_up: list[str]
    calls: list[list[str]]
    """One list for each step that was compared. That of a read that matched is empty."""


class Comparison(msgspec.Struct, frozen=True):
    """A step with the replies of both sides. It is the `result` of an event of the process `SEQUENCE`."""

    table: str
    number: int
    step: Step
    faults: int
    """How many faults had been injected when the step began, or when it ended if it differs from a specification."""
    twin: Json = None
    cluster: Json = None
    program: Program | None = None
    """Only a step that differs has it."""
    shards: list[int] = []
    """Likewise, the shards of the sequence's objects, if its table knows them."""
    is_specified: bool = False
    """Whether `twin` is the reply that the specification allows. If they differ, both are those of the last call."""


def sequence_name(table: str, number: int) -> str:
    return f"{table}-{number}"
