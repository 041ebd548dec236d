"""What pytest's process and the explorer's process send to each other.

On the control connection, pytest sends a `Case`. The explorer sends a `RunTest` for each run, and finally a
`CaseResult`. During a run, pytest announces each `Phase` and waits for its acknowledgement. It then sends the `Ending`.
On the probe connection, the explorer sends a client's port and gets an `Origin`, or it sends `INTERRUPT`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from pathlib import Path
from typing import Any

from tenfold.chaos.gating.call_site import CallSite
from tenfold.chaos.gating.plan import Plan

PROCESS = "test"
"""The name of the only process in a test's plans."""
INTERRUPT = -1


@dataclass(frozen=True)
class Case:
    """A test, and how to explore it."""

    node_id: str
    path: Path
    directory: Path
    """For the results of all tests."""
    budget_s: float
    timeout_s: float
    faults: str | None
    strict: bool
    accepted: frozenset[str]
    is_marked: bool
    standard_ports: bool
    replay: Plan = ()


@dataclass(frozen=True)
class RunTest:
    has_faults: bool


class Phase(Enum):
    FIXTURE = auto()
    SHARED_FIXTURE = auto()
    """The setup of a fixture whose scope is wider than a function."""
    BODY = auto()
    TEARDOWN = auto()


class Layer(IntEnum):
    """The kind of code that called the client library."""

    TEST = auto()
    HELPER = auto()
    """Another function in a file of tests."""
    APPLICATION = auto()


@dataclass(frozen=True)
class Origin:
    """Where a request came from. The defaults stand for an unknown place."""

    layer: Layer = Layer.APPLICATION
    call_site: CallSite | None = None
    callers: tuple[CallSite, ...] = ()
    """The stack within the layer, from the inside out."""
    test_line: int = 0
    """The line of the test function that was running, if that is on the sender's stack."""
    thread: int = 0


@dataclass(frozen=True)
class Raised:
    """The exception that failed a test."""

    message: str
    context: str = ""
    """The line of the tests that failed, and the whole text of the exception."""
    is_assertion: bool = False
    is_timeout: bool = False
    is_from_test: bool = False
    """Whether code in a file of tests raised it."""
    has_client_error: bool = False
    """Whether it came from a client library, or was raised while such an error was being handled."""
    test_lines: frozenset[int] = frozenset()
    """The lines of the test function through which it and its causes passed."""
    has_caught_client_error: bool = False
    """Whether the test had caught an error of a client library with `pytest.raises` or `assertRaises`."""


@dataclass(frozen=True)
class Ending:
    """How a run ended."""

    raised: Raised | None = None
    is_skipped: bool = False
    thread_errors: frozenset[str] = frozenset()
    """The types of the exceptions that ended other threads."""
    output: str = ""


@dataclass
class CaseResult:
    """The result for one test. It travels as JSON in a report of the test, which xdist passes on."""

    test: str
    status: str
    """One of the `STATUSES` in `summary`."""
    reason: str = ""
    runs: int = 1
    planned: int = 0
    tried: int = 0
    gave_up: int = 0
    complete: bool = True
    findings: list[dict[str, Any]] = field(default_factory=list)
    accepted: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    report: str = ""
    failure: str = ""
    """The text with which the test fails."""
