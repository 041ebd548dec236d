"""Builds the story of a violation: a list of entries, which the terminal prints and the page draws.

A request appears at its return. If its call matters too, because of a fault or an unknown outcome, it appears twice.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import Literal, NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import format_count, format_duration
from tenfold.chaos.designs.models.operation import show_name
from tenfold.chaos.designs.models.page import Fault, Run, fault_events
from tenfold.chaos.designs.workload.story.clues import Clue, find_clues
from tenfold.chaos.designs.workload.story.expiries import find_expiries
from tenfold.chaos.designs.workload.story.selection import Selection
from tenfold.chaos.designs.workload.story.trace import NEVER, Action, Moment, Trace, to_object
from tenfold.chaos.selftest.history import AssertionFacts, Event, History

Kind = Literal["read", "write", "error", "operation", "fault", "expiry", "omission", "failure"]
REPEATED_WRITES = frozenset({"cache.put", "cache.delete"})
"""The client retries these without a session, so a node cannot recognize a duplicate."""


class Entry(NamedTuple):
    """One thing that happened. With `code`, `text` says how that ended, and without it `text` is a whole clause."""

    moment: Moment
    kind: Kind
    actor: str
    """Such as `client 2` or `check`, or "" if it concerns all."""
    text: str
    code: str = ""
    lines: Sequence[str] = ()
    is_named: bool = False
    """Whether it is an operation that the violation names."""

    @property
    def place(self) -> str:
        return " from ".join(self.lines)

    @property
    def sentence(self) -> str:
        if self.kind == "omission":
            return f"({self.text})"
        place = f" at {self.place}" if self.place else ""
        clause = f"{self.actor}{place}: {self.code} {self.text}" if self.code else self.text
        return f"At {show_time(self.moment)}, {clause}."


class Story(NamedTuple):
    headline: str
    entries: Sequence[Entry]
    faults: Sequence[Fault]
    extent: str
    """A sentence on how much of the history it shows."""
    clues: Sequence[Clue]
    """The values of the assertion by which its requests were chosen."""

    @property
    def sentences(self) -> list[str]:
        return [*(entry.sentence for entry in self.entries), self.extent]


def show_time(moment: Moment) -> str:
    return format_instant(moment[0], 3)


def tell_story(history: History, run: Run) -> Story | None:
    """Return the story of the first contradiction of the model, or else of the first failed assertion, if any."""
    if run.violations:
        return _tell_contradiction(history, run)
    failure = next((event for event in history.program if event.f == "assertion"), None)
    return None if failure is None else _tell_assertion(history, run, failure)


def _tell_contradiction(history: History, run: Run) -> Story:
    proof = run.violations[0]
    end = max((op.completed_ns or op.invoked_ns or 0, (op.completed or op.invoked) + 0.5) for op in proof.operations)
    trace = Trace(history, run, end)
    named = [action for operation in proof.operations for action in trace.actions if action.operation is operation]
    ending = Entry(end, "failure", "", f"the model is contradicted: {proof.text}")
    return _narrate("The operations contradict the model", trace, Selection(trace, named, None, ()), named, ending)


def _tell_assertion(history: History, run: Run, failure: Event) -> Story:
    # The event follows the step's clean-up, such as the release of a lock.
    failed_ns = failure.occurred_ns or failure.time
    raised = (e for e in history.program if (e.f, e.type, e.client) == ("assert", "fail", failure.client))
    end = next(((e.time, e.index) for e in raised if e.time >= failed_ns), (failed_ns, failure.index))
    trace, facts = Trace(history, run, end), failure.assertion or AssertionFacts()
    named = [a for a in trace.actions if a.operation and (a.client, a.start[0]) in facts.operations]
    line, _, description = (failure.note or "").partition(": ")
    message = description.partition(": ")[2]
    text = "fails" if not message or (facts.condition and message.startswith("`")) else f"fails: {message}"
    values = [f"{name} = {value}" for name, value in facts.variables.items() if not text.endswith(f" {value}")]
    text += f" ({'; '.join(values)})" if values else ""
    actor = _name_actor(failure.client, trace.step_number(0, failure.index))
    code = f"assert {facts.condition}" if facts.condition else "the assertion"
    selection = Selection(trace, named, failure.client, find_clues(failure))
    return _narrate(
        f"An assertion failed at {line}", trace, selection, named, Entry(end, "failure", actor, text, code, [line])
    )


def _narrate(headline: str, trace: Trace, selection: Selection, named: Sequence[Action], ending: Entry) -> Story:
    actions, faults = selection.actions, selection.faults()
    entries = [*_describe_faults(faults), *_describe_expiries(trace, actions)]
    for action in actions:
        if action.operation:
            entries.append(_describe_operation(trace, action, is_named=action in named))
        else:
            entries += _describe_request(trace, action, actions)
    entries = sorted(entry for entry in entries if entry.moment <= trace.failure)
    entries = [*sorted([*entries, *_describe_omissions(trace, actions, entries)]), ending]
    requests = [action for action in trace.actions if not action.operation]  # Other clients' are not recorded.
    counted, noun = (requests, "request") if requests else (trace.actions, "operation")
    shown = sum(action in actions for action in counted)
    of_faults = f" and {len(faults)} of {format_count(len(trace.faults), 'fault')}" if trace.faults else ""
    extent = f"This shows {shown} of {format_count(len(counted), noun)}{of_faults} until then."
    extent += "" if trace.faults else " No fault was recorded."
    return Story(headline, entries, faults, extent, selection.followed_clues)


def _name_actor(client: int, step: int) -> str:
    return f"client {client}" if client else "check" if step else "setup"


def _describe_operation(trace: Trace, action: Action, *, is_named: bool) -> Entry:
    actor, code = _name_actor(action.client, action.step), f"operation {action.text}"
    if action.end > trace.failure:
        return Entry(action.start, "operation", actor, "begins", code, is_named=is_named)
    text = f"is recorded {'as' if action.result == action.outcome else 'with the result'} {action.result}"
    beginning = f" (it began at {show_time(action.start)})" if is_named else ""
    return Entry(action.end, "operation", actor, text + beginning, code, is_named=is_named)


def _describe_request(trace: Trace, request: Action, shown: Collection[Action]) -> Iterator[Entry]:
    actor = _name_actor(request.client, request.step)
    call = Entry(request.start, "write" if request.writes else "read", actor, "is called", request.text, request.lines)
    faults = [f for f, hit in trace.hits.items() if hit is request and (f.start_ns, f.position) < request.end]
    if request.end > trace.failure:
        is_killed = request.end == NEVER and trace.is_killed_at(request)
        text = "is called, and never returns" if is_killed else "is called, and has not returned by the failure"
        text = "is called, but never sent" if is_killed and request.outcome == "failed" else text
        yield call._replace(kind="error" if is_killed else "read", text=text)
        return
    text = _describe_end(request) + (" (a redelivery)" if trace.is_redelivery(request) else "")
    pause = trace.pause_before(request)
    if request.outcome == "unknown" or any(fault != pause for fault in faults):
        caveat = " (a retry after a broken connection would apply it again)" if request.name in REPEATED_WRITES else ""
        yield call._replace(text=call.text + caveat)
    elif pause is None and any(_is_concurrent(request, other) for other in shown):
        text += f" (called {_show_duration(request.end[0] - request.start[0])} earlier)"
    yield call._replace(moment=request.end, text=text, kind=call.kind if request.outcome == "ok" else "error")


def _describe_end(request: Action) -> str:
    if request.outcome != "ok":
        return f"raises {request.error}" + (f": {request.result}" if request.result else "")
    if request.is_buffered:
        return "is buffered until the commit"
    # The exit from a lock's block ignores errors, so it need not have succeeded.
    if request.name.endswith((".exit", ".abort")):
        return "completes"
    return f"returns {request.result}" if request.result else "succeeds"


def _show_duration(duration_ns: int) -> str:
    return f"{duration_ns / 1e6:.1f} ms" if duration_ns < 1e7 else format_duration(duration_ns / 1e9)


def _is_concurrent(request: Action, other: Action) -> bool:
    """Return whether a request may have taken effect before another that it follows in the story, and that matters."""
    is_conflict = request.touches(other.writes) or other.touches(request.writes)
    return is_conflict and request.start < other.moment < request.end


def _describe_faults(faults: Sequence[Fault]) -> Iterator[Entry]:
    for fault in faults:
        actor = "" if fault.client is None else f"client {fault.client}"
        for time_ns, clause in fault_events(fault):
            yield Entry((time_ns, fault.position if time_ns == fault.start_ns else -1), "fault", actor, clause)


def _describe_expiries(trace: Trace, actions: Collection[Action]) -> Iterator[Entry]:
    """Yield those that are followed by a request of the story."""
    last = max((action.last_seen for action in actions), default=trace.failure)
    for action in actions:
        for moment, clause in find_expiries(trace, action):
            if moment < last:
                yield Entry(moment, "expiry", _name_actor(action.client, action.step), clause)
    for lease in (lease for lease in trace.leases if lease.expired):
        own = [action for action in actions if action.client == lease.client]
        if any(action.start[0] <= lease.end_ns and lease.start_ns <= action.last_seen[0] for action in own):
            actor = _name_actor(own[0].client, own[0].step)
            yield Entry((lease.end_ns, 0), "expiry", actor, f"the lease of {actor} on {show_name(lease.name)} runs out")


def _describe_omissions(trace: Trace, actions: Collection[Action], entries: Sequence[Entry]) -> Iterator[Entry]:
    """Count the writes that are left out between two requests to an object, whose results would else be a riddle."""
    moments = [entry.moment for entry in entries]
    omitted: set[Action] = set()
    for subject in {to_object(access) for action in actions if action.client for access in action.accesses}:
        on_subject = [action.moment for action in actions if action.touches([subject])]
        omitted.update(trace.writes(subject, min(on_subject), max(on_subject)))
    gaps = Counter(bisect_left(moments, write.moment) for write in omitted if write not in actions)
    for position, count in gaps.items():
        if 0 < position < len(moments):
            time_ns, order = moments[position]
            text = f"{format_count(count, 'other write')} to these objects left out"
            yield Entry((time_ns, order - 0.25), "omission", "", text)
