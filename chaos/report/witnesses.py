"""Draws a violation as the few operations that prove it.

The operations may last a millisecond and lie a minute apart. The axis therefore gives one step to each start and each
end, which keeps their order and their overlaps.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from tenfold.chaos.checkers.delivery import ACKNOWLEDGE, RECEIVE, RECEIVE_DEAD_LETTERS
from tenfold.chaos.checkers.result import Witness
from tenfold.chaos.history import FEED, Operation
from tenfold.chaos.report.fault_periods import FaultPeriod
from tenfold.chaos.report.markup import Content, Html, badge, element, omission, shorten, table
from tenfold.chaos.report.page import Lane, LaneChart, LegendEntry, Page, Span

OPERATIONS_MAX = 10
BANDS_MAX = 20
TEXT_CHARACTERS_MAX = 400
VALUE_CHARACTERS_MAX = 200
LABEL_VALUE_CHARACTERS_MAX = 24
INSTANT_STEPS = 0.9
"""The width of an operation without duration, which leaves space for its label."""
OPERATION_NAMES = {
    RECEIVE: "receive",
    RECEIVE_DEAD_LETTERS: "receive dead letter",
    ACKNOWLEDGE: "acknowledge",
    "believe": "rely on lock",
    FEED: "lock is",
}
"""The standard terms for names that histories store."""

CONTRADICTION = LegendEntry("contradicts the others", "bad", emphasis=True)
COMPLETED = LegendEntry("completed", 0)
UNKNOWN = LegendEntry("outcome unknown", "muted", dashed=True)


def draw_witness(page: Page, witness: Witness, faults: Sequence[FaultPeriod]) -> Html:
    """Return the violation's sentence, a chart of its operations, and their details. It must have operations."""
    text = shorten(witness.text, TEXT_CHARACTERS_MAX)
    title = (
        [element("h3", shorten(witness.headline, TEXT_CHARACTERS_MAX)), element("p", text)]
        if witness.headline
        else element("h3", text)
    )
    distinct = list({operation.invoked: operation for operation in reversed(witness.operations)}.values())
    culprit = distinct[0]
    operations = sorted(distinct[:OPERATIONS_MAX], key=lambda operation: operation.invoked)
    rows = [_row(number, operation, operation is culprit) for number, operation in enumerate(operations, 1)]
    columns = ["", "by", "operation", "key", "value", "response", "sent", "ended"]
    return element(
        "article",
        title,
        page.chart(_chart(operations, culprit, faults)),
        table(columns, rows, numbers=("sent", "ended")),
        omission(len(operations), len(distinct), "operations"),
    )


def _chart(operations: Sequence[Operation], culprit: Operation, faults: Sequence[FaultPeriod]) -> LaneChart:
    starts = {operation.invoked: operation.invoked_ns for operation in operations}
    ends = {op.completed: op.done_ns for op in operations if op.completed is not None and op.type != "info"}
    times_ns_by_event = dict(sorted((starts | ends).items()))
    steps = {event: step for step, event in enumerate(times_ns_by_event)}
    times_ns = list(times_ns_by_event.values())

    lanes: dict[str, Lane] = {}
    legend = {}
    for number, operation in enumerate(operations, 1):
        is_open = operation.completed is None or operation.type == "info"  # It may take effect at any later time.
        style = CONTRADICTION if operation is culprit else UNKNOWN if is_open else COMPLETED
        legend[style.label] = style
        words = [f"{number}.", _name(operation), shorten(operation.value or "", LABEL_VALUE_CHARACTERS_MAX)]
        label = " ".join(filter(None, [*words, _condition(operation), "→", _response(operation)]))
        start = steps[operation.invoked]
        end = len(steps) if is_open else max(start + INSTANT_STEPS, steps[operation.completed or 0])
        span = Span(start, end, label, style.tone, dashed=is_open, emphasis=style.emphasis)
        lanes.setdefault(_process(operation), Lane(_process(operation), [])).spans.append(span)

    def position(time_ns: int, offset: float) -> float:
        """Return a place in the gap between the steps before and after a time."""
        return bisect_left(times_ns, time_ns) - 0.5 + offset

    overlapping = [fault for fault in faults if fault.start_ns <= times_ns[-1] and fault.end_ns >= times_ns[0]]
    bands = [Span(position(f.start_ns, -0.2), position(f.end_ns, 0.2), f.label) for f in overlapping[-BANDS_MAX:]]
    return LaneChart(
        "The operations that prove the violation",
        list(lanes.values()),
        list(legend.values()),
        bands=bands,
        step_times=[time_ns / 1e9 for time_ns in times_ns],
    )


def _row(number: int, operation: Operation, is_culprit: bool) -> list[Content]:
    return [
        badge(f"{number} ✕", "bad") if is_culprit else badge(str(number), "muted"),
        _process(operation),
        f"{_name(operation)} {_condition(operation)}",
        element("code", shorten(operation.key, VALUE_CHARACTERS_MAX)),
        element("code", shorten(operation.value, VALUE_CHARACTERS_MAX)) if operation.value else "",
        _response(operation),
        f"{operation.invoked_ns / 1e9:.4f} s",
        "never" if operation.completed_ns is None else f"{operation.completed_ns / 1e9:.4f} s",
    ]


def _process(operation: Operation) -> str:
    return "change feed" if operation.f == FEED else f"process {operation.process}"


def _name(operation: Operation) -> str:
    name = OPERATION_NAMES.get(operation.f, operation.f)
    return f"final {name}" if operation.final else name


def _condition(operation: Operation) -> str:
    if operation.expected is not None:
        return f"on version {operation.expected}"
    return f"with token {operation.lock_request.token}" if operation.lock_request.token else ""


def _response(operation: Operation) -> str:
    if operation.is_mismatch:
        return f"refused at version {operation.version}"
    if operation.type != "ok":
        outcome = "failed" if operation.type == "fail" else "unknown"
        return f"{outcome}: {shorten(operation.error or 'no answer', VALUE_CHARACTERS_MAX)}"
    if operation.lock_reply.token:
        return f"token {operation.lock_reply.token}"
    if operation.version is not None:
        return f"version {operation.version}" if operation.version else "absent"
    if operation.f in (RECEIVE, RECEIVE_DEAD_LETTERS) and not operation.value:
        return "empty"
    return "no longer held" if operation.found is False else "ok"
