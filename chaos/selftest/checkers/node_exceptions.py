"""The guarantee `nodes-clean`: no node logs an unexpected exception.

An exception is expected if a fault raises it by design, or if it is how a node learns that a peer, a client or a shard
does not answer. Errors of storage are also expected on a node whose files a fault has damaged. Any other is a bug.

The guarantee rests on these events of the process `CLUSTER`:

exception  `node` has logged the traceback in `value`, under the message in `note`
log-read   `ok` if the log of `node` was read to its end, and `info` if the logs are out of reach
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.clock import shown_s
from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.guarantees import SERVICE_BY_WORKLOAD, Assessment, Guarantee
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History

EXCEPTION = "exception"
LOG_READ = "log-read"

NODES_CLEAN = Guarantee(
    "nodes-clean",
    "No node logs an unexpected exception. An injected error, a timeout and a broken connection are expected.",
    "The log of a node is read from the start of the run to its end.",
    advice="use a cluster on this host, whose logs can be read",
    bug="background-work-raises",
    is_in_all=False,
)

EXPECTED_TYPES = re.compile(
    r"tenfold\.cluster\.errors\.\w+|(.*\.)?"
    r"(DiskFull|Dropped|ChannelBroken|LeadershipLost|TimeoutError|CancelledError|KeyboardInterrupt"
    r"|\w*Connection(Reset|Refused|Aborted)?Error|BrokenPipeError|IncompleteReadError|ExecuteBatchError)"
)
"""Tenfold's own errors are answers. If one reports a bug, the node that met the bug has logged that."""
DAMAGE_TYPES = re.compile(r"(.*\.)?(StorageFailed|\w*Damaged\w*|FileNotFoundError|CorruptError)")
MESSAGE_CHARACTERS_MAX = 120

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
    place: str
    """The innermost line of Tenfold's code, or ""."""
    service: str
    """The core service whose code is innermost on the stack, or ""."""

    def is_expected(self, *, has_damaged_files: bool) -> bool:
        return bool(EXPECTED_TYPES.fullmatch(self.type) or (has_damaged_files and DAMAGE_TYPES.fullmatch(self.type)))

    def describe(self, node: str, log_message: str | None) -> str:
        place = f" at {self.place}" if self.place else ""
        context = f', as "{log_message}"' if log_message else ""
        return f"{node} logged an unexpected {self.summary}{place}{context}"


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
            place=":".join(frames[0]) if frames else "",
            service=next(filter(None, map(SERVICE_BY_WORKLOAD.get, packages)), ""),
        )


def check_exceptions(history: History) -> tuple[list[Assessment], list[Witness]]:
    """Return the row, and a violation for each line that raised. An earlier release's history has no row by default."""
    events = [event for event in history.cluster_events if event.f in (EXCEPTION, LOG_READ)]
    if not events:
        is_required = NODES_CLEAN.name in history.header.options.get("require", ())
        unobserved = NODES_CLEAN._replace(advice="the history has no observations of the nodes' logs")
        return [unobserved.assess(0, "")] if is_required else [], []
    witnesses: dict[tuple[str, str], Witness] = {}
    for event in sorted(events, key=_logged_ns):
        for raised in parse_tracebacks(event.value or ""):
            if not raised.is_expected(has_damaged_files=_has_damaged_files(history, event)):
                witnesses.setdefault((raised.type, raised.place), _witness(event, raised))
    violations = list(witnesses.values())
    nodes = sum((event.f, event.type) == (LOG_READ, "ok") for event in events)
    return [assess_logs(nodes, violations)], violations


def assess_logs(nodes: int, violations: Sequence[Witness], undecided: Sequence[str] = ()) -> Assessment:
    return NODES_CLEAN.assess(
        nodes, f"{format_count(nodes, 'node')} logged no unexpected exception", violations, undecided
    )


def _logged_ns(event: Event) -> int:
    return event.time if event.occurred_ns is None else event.occurred_ns


def _witness(event: Event, raised: Raised) -> Witness:
    seen_ns = event.occurred_ns or None
    text = raised.describe(event.node or "", event.note)
    if seen_ns is not None:
        text += f" (first seen at {shown_s(seen_ns):.2f} s)"
    return Witness(text, guarantee=NODES_CLEAN.name, service=raised.service, seen_ns=seen_ns)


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
