"""The guarantee `nodes-clean`: no node logs an unexpected exception.

An injected error is always expected, and so is an error of storage on a node whose files a fault has damaged. During a
fault and shortly after it, a node may also log *silence*, such as a timeout or a broken connection, and a *refusal*,
which is any other of Tenfold's own errors. Apart from all faults, a refusal is a bug. Silence then leaves the guarantee
undecided, because a busy host or a departing client causes it too. Any other exception is a bug at any time.

The guarantee rests on these events of the process `CLUSTER`:

exception  `node` has logged the traceback in `value`, under the message in `note`
log-read   `ok` if the log of `node` was read to its end, and `info` if the logs are out of reach
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History

EXCEPTION = "exception"
LOG_READ = "log-read"

NODES_CLEAN = Guarantee(
    "nodes-clean",
    "No node logs an unexpected exception. An injected error is expected, and during a fault so is a failed request.",
    "The log of a node is read from the start of the run to its end.",
    advice="use a cluster on this host, whose logs can be read",
    bug="background-work-raises",
    is_in_all=False,
)

INJECTED_TYPES = re.compile(r"(.*\.)?(DiskFull|Dropped|KeyboardInterrupt)")
SILENCE_TYPES = re.compile(
    r"(.*\.)?(ChannelBroken|LeadershipLost|TimeoutError|CancelledError"
    r"|\w*Connection(Reset|Refused|Aborted)?Error|BrokenPipeError|IncompleteReadError|ExecuteBatchError"
    r"|TenfoldError|Overloaded|Unreachable|DeadlinePassed|UnknownOutcome|DeadlineExceeded|Unavailable)"
)
"""A plain TenfoldError is among them, because a traceback does not show whether its code is that of an election."""
REFUSAL_TYPES = re.compile(r"tenfold\.cluster\.errors\.\w+")
DAMAGE_TYPES = re.compile(r"(.*\.)?(StorageFailed|\w*Damaged\w*|FileNotFoundError|CorruptError)")
MESSAGE_CHARACTERS_MAX = 120
FAULT_GRACE_NS = 10 * SECOND_NS
"""A request that a fault has hit may fail only at its deadline."""

_GROUP_MARGIN = re.compile(r"^ +\| ?", re.MULTILINE)
_TRACEBACK = re.compile(
    r"^Traceback \(most recent call last\):\n(?P<frames>(?: .*\n)+)(?P<type>[\w.<>]+)(?P<message>.*)", re.MULTILINE
)
_CHAINED = re.compile(r"\n(?:.+\n)*\n(?:During handling of the above|The above exception was)")
_OWN_FRAME = re.compile(r'File ".*tenfold/((?:node|client|cluster)/[^"]+)", line (\d+)')
_SERVICE_IN_PATH = re.compile(r"(?:node/(?:engines|protocols|services)|client)/(\w+)")


class Raised(NamedTuple):
    """An exception, as a traceback shows it."""

    traceback: str
    type: str
    summary: str
    location: str
    """The innermost line of Tenfold's code, or ""."""
    packages: tuple[str, ...]
    """The engines, protocols and clients on the stack, from the innermost outwards."""

    @property
    def is_silence(self) -> bool:
        return bool(SILENCE_TYPES.fullmatch(self.type))

    @property
    def is_failed_request(self) -> bool:
        return self.is_silence or bool(REFUSAL_TYPES.fullmatch(self.type))

    def is_expected(self, *, is_during_fault: bool, has_damaged_files: bool) -> bool:
        if self.is_failed_request:
            return is_during_fault
        return bool(INJECTED_TYPES.fullmatch(self.type) or (has_damaged_files and DAMAGE_TYPES.fullmatch(self.type)))

    def describe(self, node: str, log_message: str | None) -> str:
        location = f" at {self.location}" if self.location else ""
        context = f', as "{log_message}"' if log_message else ""
        return f"{node} logged an unexpected {self.summary}{location}{context}"


def parse_tracebacks(text: str) -> Iterator[Raised]:
    """Yield the exceptions in a text: the last of each chain, and each member of a group."""
    text = _GROUP_MARGIN.sub("", text)
    for match in _TRACEBACK.finditer(text):
        if _CHAINED.match(text, match.end()):
            continue
        frames = _OWN_FRAME.findall(match["frames"])[::-1]
        packages = (package[1] for path, _ in frames if (package := _SERVICE_IN_PATH.match(path)))
        yield Raised(
            match[0],
            match["type"],
            summary=shorten(match["type"] + match["message"], MESSAGE_CHARACTERS_MAX),
            location=":".join(frames[0]) if frames else "",
            packages=tuple(packages),
        )


def check_exceptions(history: History, service_of: Callable[[str], str]) -> tuple[list[Assessment], list[Witness]]:
    """Return the row, and a violation for each line that raised. An earlier release's history has no row by default."""
    events = [event for event in history.cluster_events if event.f in (EXCEPTION, LOG_READ)]
    if not events:
        is_required = NODES_CLEAN.name in history.header.options.get("require", ())
        unobserved = NODES_CLEAN._replace(advice="the history has no observations of the nodes' logs")
        return [unobserved.assess(0, "")] if is_required else [], []
    excuses = Excuses(history, FAULT_GRACE_NS).with_all_lag
    witnesses: dict[tuple[str, str], Witness] = {}
    undecided: dict[tuple[str, str], str] = {}
    for event in sorted(events, key=_logged_ns):
        # An exception without a time can have been logged at any moment of the run.
        is_during_fault = excuses.has_fault(event.occurred_ns or 0, event.occurred_ns or event.time)
        for raised in parse_tracebacks(event.value or ""):
            if raised.is_expected(
                is_during_fault=is_during_fault, has_damaged_files=_has_damaged_files(history, event)
            ):
                continue
            witness = _witness(event, raised, service=next(filter(None, map(service_of, raised.packages)), ""))
            if raised.is_silence:
                question = f"{witness.text}; no fault was active, but a busy host can cause this too"
                undecided.setdefault((raised.type, raised.location), question)
            else:
                witnesses.setdefault((raised.type, raised.location), witness)
    violations = list(witnesses.values())
    nodes = sum((event.f, event.type) == (LOG_READ, "ok") for event in events)
    gaps = [
        f"{event.node} logged so much that some lines were rotated away before they were read"
        for event in events
        if (event.f, event.type) == (LOG_READ, "info") and event.node
    ]
    return [assess_logs(nodes, violations, [*undecided.values(), *gaps])], violations


def assess_logs(nodes: int, violations: Sequence[Witness], undecided: Sequence[str] = ()) -> Assessment:
    return NODES_CLEAN.assess(
        nodes, f"{format_count(nodes, 'node')} logged no unexpected exception", violations, undecided
    )


def _logged_ns(event: Event) -> int:
    return event.time if event.occurred_ns is None else event.occurred_ns


def _witness(event: Event, raised: Raised, service: str) -> Witness:
    seen_ns = event.occurred_ns or None
    text = raised.describe(event.node or "", event.note)
    if seen_ns is not None:
        text += f" (first seen at {shown_s(seen_ns):.2f} s)"
    return Witness(text, guarantee=NODES_CLEAN.name, service=service, seen_ns=seen_ns)


def _has_damaged_files(history: History, exception: Event) -> bool:
    """Return whether a fault had begun to damage the node's files. It may record its damage only after the restart."""
    began_ns = 0
    for event in history.faults:
        if event.node != exception.node:
            continue
        if event.type == "invoke" and step_named(event.f).noun:
            began_ns = event.time
        if has_effect(event.f, Effect.DAMAGES_FILES):
            return began_ns <= _logged_ns(exception)
    return False
