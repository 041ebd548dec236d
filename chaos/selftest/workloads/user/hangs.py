"""Reads from a history for how long its cancelled steps had waited, and whether they may have been in a deadlock.

A step makes *progress* when it begins, when an operation begins or succeeds, and when a line sends a request about an
object for the first time or gets its first result. A new message is thus progress, but a poll, a retry or a heartbeat
is not. An endless step is legal, so nothing here changes a verdict.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tenfold.chaos.selftest.history import Event, History, RequestFacts

DEADLOCK_S_MIN = 10.0
"""A shorter wait means nothing, even in a file without timeouts."""


class Hang(NamedTuple):
    """A cancelled step."""

    client: int
    places: Sequence[str]
    progress_ns: int
    cancelled_ns: int
    is_repeating: bool
    """Whether it has repeated requests since its last progress."""
    operation: str | None
    """The name of the innermost open operation."""
    timeout_s: float

    @property
    def seconds(self) -> float:
        return (self.cancelled_ns - self.progress_ns) / 1e9

    @property
    def activity(self) -> str:
        return f"{'repeated the same requests' if self.is_repeating else 'waited'} at {' and '.join(self.places)}"


def find_hangs(history: History) -> list[Hang]:
    """Return the cancelled steps whose lines are known. Those of a process that blocks its event loop are not."""
    return [_to_hang(history, event) for event in history.program if event.wait and event.wait.places]


def describe_deadlock(history: History, hangs: Sequence[Hang]) -> str:
    """Return "" unless every client has waited inside an operation, without a fault, beyond the file's timeouts."""
    clients = {event.client for event in history.program} - {0}
    if not hangs or clients != {hang.client for hang in hangs if hang.operation is not None}:
        return ""
    end_ns = min(hang.cancelled_ns for hang in hangs)
    faults_ns = [event.time for event in history.faults if event.time < end_ns]
    seconds = (end_ns - max([*faults_ns, *(hang.progress_ns for hang in hangs)])) / 1e9
    requests = (event.request for event in history.program if event.request and event.time < end_ns)
    ttls_s = [access.ttl_s for request in requests for access in request.accesses or ()]
    if seconds <= max([DEADLOCK_S_MIN, *ttls_s, *(hang.timeout_s for hang in hangs)]):
        return ""
    clients_by_wait: dict[str, list[str]] = {}
    for hang in sorted(hangs, key=lambda hang: hang.client):
        clients_by_wait.setdefault(f"{hang.activity} in {hang.operation!r}", []).append(str(hang.client))
    waits = "; ".join(
        f"{'clients' if numbers[1:] else 'client'} {', '.join(numbers)} {wait}"
        for wait, numbers in clients_by_wait.items()
    )
    return f"for {seconds:.0f} s of seed {history.header.seed}, no client left its operation: {waits}"


def _to_hang(history: History, cancelled: Event) -> Hang:
    assert cancelled.wait is not None
    began_ns = cancelled.occurred_ns or 0
    progress_ns, repeated_ns = _read_requests(history, cancelled)
    open_operation = None
    for operation in history.operations:
        is_of_step = began_ns <= operation.invoked_ns and operation.invoked < cancelled.index
        if operation.client == cancelled.client and is_of_step:
            progress_ns = max(progress_ns, operation.invoked_ns)
            if operation.completed is None or operation.completed > cancelled.index:
                open_operation = operation.f
            elif operation.type == "ok":
                progress_ns = max(progress_ns, operation.completed_ns or 0)
    return Hang(
        client=cancelled.client,
        places=cancelled.wait.places,
        progress_ns=progress_ns,
        cancelled_ns=cancelled.time,
        is_repeating=repeated_ns > progress_ns,
        operation=open_operation,
        timeout_s=cancelled.wait.timeout_s,
    )


def _read_requests(history: History, cancelled: Event) -> tuple[int, int]:
    """Return when a step's requests last made progress, and when it last repeated one that it had sent since then."""
    began_ns = progress_ns = repeated_ns = cancelled.occurred_ns or 0
    started: dict[int, RequestFacts] = {}
    known: set[tuple[object, ...]] = set()
    lines_since_progress: set[str] = set()
    for event in history.program:
        request = event.request
        if (
            request is None
            or event.client != cancelled.client
            or event.time < began_ns
            or event.index > cancelled.index
        ):
            continue
        start = started.setdefault(request.number, request)
        objects = [(access.space, access.name) for access in request.accesses or start.accesses or ()]
        identity = (event.type, start.name, start.line, *objects)
        if event.type in ("invoke", "ok") and identity not in known:
            known.add(identity)
            progress_ns = event.time
            lines_since_progress.clear()
        elif event.type == "invoke":
            if start.line in lines_since_progress:
                repeated_ns = event.time
            lines_since_progress.add(start.line)
    return progress_ns, repeated_ns
