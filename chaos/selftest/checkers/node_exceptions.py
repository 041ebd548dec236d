"""The guarantee `nodes-clean`: no node logs an unexpected exception.

An exception is expected only if a fault could have caused it. Tenfold's own errors are told apart by their code:

injected  is always expected
damage    an error of storage is expected on a node whose files a fault has damaged. INTERNAL is expected on any node,
          but only until the damage is repaired, and when a damaged node quarantines a replica. Damage to the files of
          blobs excuses no error of another core service.
shortage  too many open files leave the guarantee undecided, because a low limit causes that as well as a leak
silence   a timeout, a broken connection or the code of an outage is expected during a node's fault and shortly after
          it, and a broken connection also after a client's. At other times it leaves the guarantee undecided, because a
          busy host or a departing client causes it too.
refusal   an answer that depends on the data, such as VERSION_MISMATCH, is expected when silence is, because two
          leaders may then do the same work. At other times it is a bug.

Anything else is a bug at any time, and that includes an invalid request. The logs of 0.10.0 and earlier have no codes.
The class of an error then stands for its code, and a class that several codes share counts as silence.

The guarantee rests on these events of the process `CLUSTER`:

exception  `node` has logged the traceback in `value`, under the message in `note`; `error` is its code, if known
log-read   `ok` if the log of `node` was read to its end, and `info` if the logs are out of reach
"""

import errno
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count, shorten
from tenfold.chaos.nemesis.catalog import has_effect, step_named
from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.excuses import SECOND_NS, Excuses
from tenfold.chaos.selftest.checkers.fault_reach import damages_only_blobs
from tenfold.chaos.selftest.checkers.guarantees import Assessment, Guarantee
from tenfold.chaos.selftest.checkers.occasions import BLOB_SERVICE
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.history import Event, History
from tenfold.cluster.errors import KINDS, Code, NameNotFound, NotFound, TenfoldError
from tenfold.cluster.telemetry.logged_errors import is_error_of_bug

EXCEPTION = "exception"
LOG_READ = "log-read"
QUARANTINED = "quarantined"

NODES_CLEAN = Guarantee(
    "nodes-clean",
    "No node logs an unexpected exception. An injected error is expected, and during a node's fault so is a valid "
    "request that fails.",
    "The log of a node is read from the start of the run to its end.",
    advice="use a cluster on this host, whose logs can be read",
    bug="background-work-raises",
)

INJECTED_TYPES = re.compile(r"(.*\.)?(DiskFull|Dropped|KeyboardInterrupt)")
BROKEN_CONNECTION_TYPES = re.compile(
    r"(.*\.)?(CancelledError|\w*Connection(Reset|Refused|Aborted)?Error|BrokenPipeError|IncompleteReadError"
    r"|ExecuteBatchError)"
)
SILENCE_TYPES = re.compile(rf"{BROKEN_CONNECTION_TYPES.pattern}|(.*\.)?(ChannelBroken|LeadershipLost|TimeoutError)")
OWN_TYPES = re.compile(r"tenfold\.cluster\.errors\.\w+|(.*\.)?(TenfoldError|SilentHolders|TooFewNodes)")
CODE_BY_CLASS = {kind: code for code, kind in KINDS.items()} | {
    NotFound: Code.CONDITION_FAILED,
    NameNotFound: Code.INVALID_ARGUMENT,
}
CLASS_BY_TYPE = {f"{kind.__module__}.{kind.__qualname__}": kind for kind in CODE_BY_CLASS}
"""Those classes, as a traceback prints them."""
SILENCE_CODES = frozenset(code for code in Code if Code.NOT_LEADER <= code < Code.INTERNAL) | {
    Code.MAP_CHANGED,
    Code.TRANSACTION_CONFLICT,
    Code.TRANSACTION_ABORTED,
}
"""The codes of an outage, and those of the contention that a slow node causes."""
DAMAGE_TYPES = re.compile(r"(.*\.)?(StorageFailed|\w*Damaged\w*|FileNotFoundError|CorruptError)")
SHORTAGE = re.compile(rf"OSError: \[Errno ({errno.EMFILE}|{errno.ENFILE})\]")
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


class Causes(NamedTuple):
    """The faults that could have caused an exception."""

    has_node_fault: bool
    """A node sends requests to every shard, so the fault may be that of any node."""
    has_client_fault: bool
    damaged_nodes: Collection[str]
    has_unrepaired_damage: bool


class Raised(NamedTuple):
    """An exception, as a traceback shows it."""

    traceback: str
    type: str
    summary: str
    location: str
    """The innermost line of Tenfold's code, or ""."""
    packages: tuple[str, ...]
    """The engines, protocols and clients on the stack, from the innermost outwards."""
    code: Code | None
    """The code of a TenfoldError, if it is known."""

    @property
    def is_silence(self) -> bool:
        if self.code is not None:
            return self.code in SILENCE_CODES
        return bool(SILENCE_TYPES.fullmatch(self.type) or OWN_TYPES.fullmatch(self.type))

    @property
    def is_failed_request(self) -> bool:
        """Whether it is silence or a refusal."""
        if self.code is None:
            return self.is_silence
        return not is_error_of_bug(self.code, CLASS_BY_TYPE.get(self.type, TenfoldError))

    def is_expected(self, node: str, causes: Causes) -> bool:
        if self.is_failed_request:
            has_lost_client = causes.has_client_fault and bool(BROKEN_CONNECTION_TYPES.fullmatch(self.type))
            return causes.has_node_fault or has_lost_client
        if self.code is Code.INTERNAL:
            return causes.has_unrepaired_damage
        is_damage = node in causes.damaged_nodes and DAMAGE_TYPES.fullmatch(self.type)
        return bool(is_damage or INJECTED_TYPES.fullmatch(self.type))

    def describe(self, node: str, log_message: str | None) -> str:
        location = f" at {self.location}" if self.location else ""
        context = f', as "{log_message}"' if log_message else ""
        code = f" ({self.code.name})" if self.code else ""
        return f"{node} logged an unexpected {self.summary}{code}{location}{context}"


def parse_tracebacks(text: str, code_name: str | None = None) -> Iterator[Raised]:
    """Yield the exceptions in a text: the last of each chain, and each member of a group.

    `code_name` is the code that was logged with the text, if that is the traceback of one TenfoldError.
    """
    logged_code = Code.__members__.get(code_name or "")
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
            code=logged_code or CODE_BY_CLASS.get(CLASS_BY_TYPE.get(match["type"], TenfoldError)),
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
        for raised in parse_tracebacks(event.value or "", event.error):
            service = next(filter(None, map(service_of, raised.packages)), "")
            if raised.is_expected(event.node or "", _find_causes(history, excuses, event, service)):
                continue
            witness = _witness(event, raised, service)
            if raised.is_silence:
                question = f"{witness.text}; no node had a fault, but a busy host can cause this too"
                undecided.setdefault((raised.type, raised.location), question)
            elif SHORTAGE.match(raised.summary):
                question = f"{witness.text}; raise `ulimit -Hn` to see whether it leaks files"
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
        text += f" (first seen at {format_instant(seen_ns, 2)})"
    return Witness(text, guarantee=NODES_CLEAN.name, service=service, seen_ns=seen_ns)


def _find_causes(history: History, excuses: Excuses, exception: Event, service: str) -> Causes:
    # An exception without a time can have been logged at any moment of the run.
    first_ns, last_ns = exception.occurred_ns or 0, exception.occurred_ns or exception.time
    counts_blob_files = service in ("", BLOB_SERVICE)
    damaged = _find_damaged_nodes(history, last_ns, counts_blob_files=counts_blob_files)
    is_damaged = any(
        excuses.is_damaged(node, first_ns, last_ns, counts_blob_files=counts_blob_files) for node in damaged
    )
    has_found_damage = any(
        event.f == QUARANTINED and event.node in damaged
        for event in history.cluster_events
        if first_ns - FAULT_GRACE_NS <= _logged_ns(event) <= last_ns + FAULT_GRACE_NS
    )
    return Causes(
        has_node_fault=excuses.has_any_node_fault(first_ns, last_ns),
        has_client_fault=excuses.has_any_worker_fault(first_ns, last_ns),
        damaged_nodes=damaged,
        has_unrepaired_damage=has_found_damage or is_damaged,
    )


def _find_damaged_nodes(history: History, time_ns: int, *, counts_blob_files: bool) -> set[str]:
    """Return the nodes whose files a fault had begun to damage. It may record its damage only after the restart."""
    damaged = set()
    began_ns: dict[str, int] = {}
    for event in history.faults:
        if event.node is None or (damages_only_blobs(step_named(event.f)) and not counts_blob_files):
            continue
        if event.type == "invoke" and step_named(event.f).noun:
            began_ns[event.node] = event.time
        if has_effect(event.f, Effect.DAMAGES_FILES) and began_ns.get(event.node, 0) <= time_ns:
            damaged.add(event.node)
    return damaged
