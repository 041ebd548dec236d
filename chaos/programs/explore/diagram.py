"""Sequence diagrams of the few requests that matter to a finding. They are CSS grids, so long text wraps."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from tenfold.chaos.base.report.markup import Content, Html, badge, element, format_count, shorten
from tenfold.chaos.programs.explore.findings import Finding
from tenfold.chaos.programs.explore.sentences import fault_clause
from tenfold.chaos.programs.gating.plan import HOLDS, GateFault
from tenfold.chaos.programs.gating.trace import Event, Incident, Request, Status, Trace
from tenfold.cluster.faults.kinds import Kind

BEFORE = 2
AFTER = 3
OTHERS = 3
INCIDENTS_MAX = 6
LABEL_CHARACTERS_MAX = 160
RESULT_CHARACTERS_MAX = 70
LOST = (Kind.LOSE_REPLY, GateFault.CRASH_AFTER)
"""The faults whose request runs, and whose reply nobody receives."""

Row = Event | int
"""An event, or the number of events that are left out."""


def diagrams(finding: Finding) -> Html:
    """Return the failed run beside the same part of a clean run. The steps of the cause have their numbers."""
    trace, clean = finding.evidence.run.trace, finding.clean.latest
    steps = {step.request: number for number, step in enumerate(finding.diagnosis.steps, 1)}
    failed_rows = _rows(trace, _relevant_events(trace) | steps.keys())
    counterparts = filter(None, (clean.request_at(fault.point) for fault in finding.plan))
    clean_rows = _rows(clean, {event for request in counterparts for event in _neighbours(clean, request)})
    return element("div.diagrams", _draw("With the fault", failed_rows, steps), _draw("Clean run", clean_rows, {}))


def _neighbours(trace: Trace, request: Request) -> list[Request]:
    """Return a request with the calls of its sender just before and after it."""
    own = [event for event in trace.events if isinstance(event, Request) and event.actor == request.actor]
    calls = [other for other in own if other.attempt == 1]
    if request not in calls:
        return []
    position = calls.index(request)
    return calls[max(0, position - BEFORE) : position + 1 + AFTER]


def _relevant_events(trace: Trace) -> set[Event]:
    """Return the hit requests with their neighbours and last retries, and what others did to their data."""
    relevant: set[Event] = set([event for event in trace.events if isinstance(event, Incident)][:INCIDENTS_MAX])
    for fault, hit in trace.hits.items():
        relevant.update(_neighbours(trace, hit), trace.retries.get(fault, [])[-1:])
        if fault.action.kind in HOLDS:
            others = trace.requests_overtaking(hit)
            earlier = trace.events[: trace.events.index(others[0])] if others else []
            own = [event for event in earlier if isinstance(event, Request) and event.actor == hit.actor]
            relevant.update(own[-BEFORE:], [request for request in own if request.holdings][-1:])
            relevant.update([request for request in others if request.holdings][:1])
        else:
            others = [request for request in trace.requests_after(hit) if request.actor != hit.actor]
        conflicting = list(filter(hit.conflicts_with, others))
        relevant.update(conflicting[:OTHERS], [request for request in conflicting if request.message.is_write][:1])
        if conflicting:  # What that client did next usually depends on what it saw.
            later = [request for request in others if request.actor == conflicting[0].actor]
            relevant.update(later[later.index(conflicting[0]) :][:AFTER])
    return relevant


def _rows(trace: Trace, relevant: set[Event]) -> list[Row]:
    rows: list[Row] = []
    omitted = 0
    for event in trace.events:
        if event not in relevant:
            omitted += 1
            continue
        rows += [omitted, event] if omitted else [event]
        omitted = 0
    return rows


def _draw(title: str, rows: Sequence[Row], steps: Mapping[Request, int]) -> Html:
    """Draw one diagram. A lifeline is a name and whether it is an actor's, and lies between two columns of the grid."""
    events = [row for row in rows if not isinstance(row, int)]
    first, *others = list(dict.fromkeys(event.actor for event in events)) or [""]
    services = dict.fromkeys(event.message.protocol for event in events if isinstance(event, Request))
    lifelines = [(first, True), *((service, False) for service in services), *((actor, True) for actor in others)]
    line_of = {lifeline: 2 * number for number, lifeline in enumerate(lifelines, 1)}
    cells = []
    for (name, is_actor), line in line_of.items():
        style = f"grid-area: 1 / {line} / 2 / {line + 1}"
        cells.append(element("b.actor" if is_actor else "b.service", name, style=style))
        cells.append(element("i", style=f"grid-area: 2 / {line} / {len(rows) + 2} / {line + 1}"))
    for number, row in enumerate(rows, 2):
        whole_row = f"grid-area: {number} / 1 / {number + 1} / -1"
        if isinstance(row, int):
            cells.append(element("p.omitted", format_count(row, "other request"), style=whole_row))
        elif isinstance(row, Incident):
            cells.append(element("p.incident", f"{row.actor} {row.text}", style=whole_row))
        else:
            lines = line_of[row.actor, True], line_of[row.message.protocol, False]
            cells.append(_exchange(row, number, *lines, steps.get(row)))
    columns = f"grid-template-columns: 40px repeat({max(1, 2 * len(lifelines) - 2)}, minmax(0, 1fr)) 40px"
    return element("figure", element("figcaption", title), element("div.sequence", cells, style=columns))


def _exchange(request: Request, row: int, sender_line: int, service_line: int, step: int | None) -> Html:
    """Draw a request and its reply as two arrows."""
    attempt = f" (attempt {request.attempt})" if request.attempt > 1 else ""
    label: Content = [
        [badge(str(step), "bad"), " "] if step else None,
        element("strong", request.message.operation, attempt),
        " ",
        shorten(request.text, LABEL_CHARACTERS_MAX),
    ]
    result = request.result or "ok" if request.status is Status.OK else f"{request.outcome} {request.result}"
    fault = element("mark", fault_clause(request.fault, request)) if request.fault else None
    is_lost = request.status is Status.DROPPED or (request.fault is not None and request.fault.action.kind in LOST)
    left, right = sorted((sender_line, service_line))
    outward, back = ("right", "left") if sender_line < service_line else ("left", "right")
    return element(
        "div.exchange.hit" if request.fault else "div.exchange",
        element(f"p.arrow.{outward}", label),
        element(
            f"p.arrow.reply.{back}{'.lost' if is_lost else ''}", shorten(result, RESULT_CHARACTERS_MAX), " ", fault
        ),
        style=f"grid-area: {row} / {left} / {row + 1} / {right}",
    )
