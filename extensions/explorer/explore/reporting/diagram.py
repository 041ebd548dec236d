"""Draw a finding as two sequence diagrams: the failed run, and the same part of a clean run.

A trace has thousands of events, so a diagram keeps only the steps of the cause, the requests around each fault, and
what other clients did to the same data. A row that says "12 other requests" stands for each gap.

A diagram is a CSS grid instead of an SVG, so that long text wraps. It has a vertical *lifeline* for each actor and each
service, and a row for each request, with an arrow to the service and one back:

    worker.1              redis              worker.2
       |---- GET stock ---->|                   |
       |<------- 5 ---------|                   |
       |                    |<--- SET stock 4 --|

In a race between HTTP requests, each of the two has a lifeline of its own, and a serial order replaces the clean run.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from tenfold.chaos.base.report.markup import Block, Content, badge, element, format_count, shorten
from tenfold.cluster.faults.kinds import Kind
from tenfold.extensions.explorer.explore.explaining.findings import Finding
from tenfold.extensions.explorer.explore.sentences import describe_result, fault_clause
from tenfold.extensions.explorer.explore.vocabulary import is_commit
from tenfold.extensions.explorer.gating.plan import HOLDS, GateFault, Lane
from tenfold.extensions.explorer.gating.trace import Event, Incident, Request, Status, Trace

CALLS_BEFORE_FAULT = 2
CALLS_AFTER_FAULT = 3
CONFLICTS_MAX = 3
"""With these limits, a diagram of one fault has about a dozen rows, which fit on a screen."""
PAIR_ROWS_MAX = 16
INCIDENTS_MAX = 6
LABEL_CHARACTERS_MAX = 160
RESULT_CHARACTERS_MAX = 70
REPLY_LOSING_FAULTS = (Kind.LOSE_REPLY, GateFault.CRASH_AFTER)
"""The faults whose request runs, and whose reply nobody receives."""

Row = Event | int
"""An event, or the number of events that are left out."""


class Lifeline(NamedTuple):
    name: str
    is_actor: bool
    """Whether it sends requests. An actor may have the same name as a service."""


def diagrams(finding: Finding) -> Block:
    """Return the failed run beside the same part of a clean run. The steps of the cause have their numbers."""
    trace, clean = finding.evidence.run.trace, finding.clean.latest
    steps = {step.request: number for number, step in enumerate(finding.diagnosis.steps, 1)}
    if finding.comparison:
        raced, serial, *_ = finding.comparison
        figures = [
            _draw(f"{run.title}: {run.outcome.partition(';')[0]}", _rows_of_pair(run.trace, steps), steps)
            for run in (raced, serial)
        ]
        return element("div.diagrams", figures)
    failed_rows = _rows(trace, _relevant_events(trace) | steps.keys())
    around_faults: set[Event] = set()
    for fault in finding.plan:
        if counterpart := clean.request_at(fault.point):
            around_faults.update(_neighbours(clean, counterpart))
    clean_rows = _rows(clean, around_faults)
    return element("div.diagrams", _draw("With the fault", failed_rows, steps), _draw("Clean run", clean_rows, {}))


def _rows_of_pair(trace: Trace, steps: Collection[Request]) -> list[Row]:
    """Return the requests of the two HTTP requests. Of many, only the hold and those about the data of the `steps`."""
    events = [event for event in trace.events if _lane_of(event) is not None]
    if len(events) > PAIR_ROWS_MAX:
        shapes = {step.point.shape for step in steps}
        events = [
            event for event in events if isinstance(event, Incident) or event.point.shape in shapes or is_commit(event)
        ]
    rows = _rows(trace, {*events[:PAIR_ROWS_MAX], *steps})
    return rows[1:] if rows and isinstance(rows[0], int) else rows


def _lane_of(event: Event) -> Lane | None:
    request = event if isinstance(event, Request) else event.request
    return request.http.lane if request is not None and request.http is not None else None


def _name_of_sender(event: Event) -> str:
    lane = _lane_of(event)
    return f"request {lane}" if lane else event.actor


def _neighbours(trace: Trace, request: Request) -> list[Request]:
    """Return a request with the calls of its sender just before and after it."""
    calls = [other for other in trace.requests if other.actor == request.actor and other.attempt == 1]
    if request not in calls:
        return []
    position = calls.index(request)
    return calls[max(0, position - CALLS_BEFORE_FAULT) : position + 1 + CALLS_AFTER_FAULT]


def _relevant_events(trace: Trace) -> set[Event]:
    """Return the hit requests with their neighbours and last retries, and what others did to their data."""
    incidents = [event for event in trace.events if isinstance(event, Incident)]
    relevant: set[Event] = set(incidents[:INCIDENTS_MAX])
    for fault, hit in trace.hits.items():
        last_retry = trace.retries.get(fault, [])[-1:]
        relevant.update(_neighbours(trace, hit), last_retry)
        if fault.action.kind in HOLDS:
            requests_of_others = trace.requests_overtaking(hit)
            relevant.update(_start_of_hold(trace, hit, requests_of_others))
        else:
            requests_of_others = [request for request in trace.requests_after(hit) if request.actor != hit.actor]
        relevant.update(_conflicts(hit, requests_of_others))
    return relevant


def _start_of_hold(trace: Trace, held: Request, overtaking: Sequence[Request]) -> list[Request]:
    """Return the sender's last requests before it was overtaken, its last lock, and the first lock of the others."""
    if not overtaking:
        return []
    own = [request for request in trace.requests_before(overtaking[0]) if request.actor == held.actor]
    own_acquisitions = [request for request in own if request.holdings]
    other_acquisitions = [request for request in overtaking if request.holdings]
    return [*own[-CALLS_BEFORE_FAULT:], *own_acquisitions[-1:], *other_acquisitions[:1]]


def _conflicts(hit: Request, requests_of_others: Sequence[Request]) -> list[Request]:
    """Return the first requests of other clients that concern the data of `hit`, including the first such write."""
    conflicts = list(filter(hit.conflicts_with, requests_of_others))
    if not conflicts:
        return []
    writes = [request for request in conflicts if request.message.is_write]
    # What the first of those clients did next usually depends on what it saw.
    of_rival = [request for request in requests_of_others if request.actor == conflicts[0].actor]
    next_of_rival = of_rival[of_rival.index(conflicts[0]) :][:CALLS_AFTER_FAULT]
    return [*conflicts[:CONFLICTS_MAX], *writes[:1], *next_of_rival]


def _rows(trace: Trace, relevant: set[Event]) -> list[Row]:
    """Return the relevant events in order, with the length of each gap before one."""
    rows: list[Row] = []
    omitted = 0
    for event in trace.events:
        if event not in relevant:
            omitted += 1
            continue
        if omitted:
            rows.append(omitted)
        rows.append(event)
        omitted = 0
    return rows


def _lifelines(rows: Sequence[Row]) -> list[Lifeline]:
    """Return the lifelines from left to right. The services stand between the actors, so that arrows seldom cross."""
    events = [row for row in rows if not isinstance(row, int)]
    by_lane = sorted(events, key=lambda event: _lane_of(event) or "")  # A is on the left in both diagrams of a race.
    actors = dict.fromkeys(Lifeline(_name_of_sender(event), is_actor=True) for event in by_lane)
    requests = [event for event in events if isinstance(event, Request)]
    services = dict.fromkeys(Lifeline(request.message.protocol, is_actor=False) for request in requests)
    first_actor, *other_actors = actors or [Lifeline("", is_actor=True)]
    return [first_actor, *services, *other_actors]


def _draw(title: str, rows: Sequence[Row], steps: Mapping[Request, int]) -> Block:
    """Draw one diagram. `steps` has the number of each request that is a step of the cause.

    The grid has two columns between neighbouring lifelines, so these lie on its even lines. Its first row has the
    names. A `grid-area` is "top / left / bottom / right".
    """
    lifelines = _lifelines(rows)
    line_of = {lifeline: 2 * number for number, lifeline in enumerate(lifelines, 1)}
    cells: list[Block] = []
    for (name, is_actor), line in line_of.items():
        style = f"grid-area: 1 / {line} / 2 / {line + 1}"
        cells.append(element("b.actor" if is_actor else "b.service", name, style=style))
        cells.append(element("i", style=f"grid-area: 2 / {line} / {len(rows) + 2} / {line + 1}"))
    for number, row in enumerate(rows, 2):
        whole_row = f"grid-area: {number} / 1 / {number + 1} / -1"
        if isinstance(row, int):
            cells.append(element("p.omitted", format_count(row, "other request"), style=whole_row))
        elif isinstance(row, Incident):
            cells.append(element("p.incident", f"{_name_of_sender(row)} {row.text}", style=whole_row))
        else:
            sender_line = line_of[Lifeline(_name_of_sender(row), is_actor=True)]
            service_line = line_of[Lifeline(row.message.protocol, is_actor=False)]
            cells.append(_exchange(row, number, sender_line, service_line, steps.get(row)))
    columns = f"grid-template-columns: 40px repeat({max(1, 2 * len(lifelines) - 2)}, minmax(0, 1fr)) 40px"
    return element("figure", element("figcaption", title), element("div.sequence", cells, style=columns))


def _exchange(request: Request, row: int, sender_line: int, service_line: int, step: int | None) -> Block:
    """Draw a request and its reply as two arrows."""
    attempt = f" (attempt {request.attempt})" if request.attempt > 1 else ""
    label: Content = [
        [badge(str(step), "bad"), " "] if step else None,
        element("strong", request.message.operation, attempt),
        " ",
        shorten(request.text, LABEL_CHARACTERS_MAX),
    ]
    result = describe_result(request)
    fault = element("mark", fault_clause(request.fault, request)) if request.fault else None
    has_lost_reply = request.fault is not None and request.fault.action.kind in REPLY_LOSING_FAULTS
    is_lost = request.status is Status.DROPPED or has_lost_reply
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
