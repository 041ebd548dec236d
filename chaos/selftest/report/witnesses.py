"""Draw a violation in the HTML report of a chaos run, as a Gantt chart of the few operations that prove it.

The operations may last a millisecond and lie a minute apart. The axis therefore gives one step to each start and each
end, which keeps their order and their overlaps.

A witness is a violation with its operations, of which the last, the culprit, contradicts the others. An operation's `f`
is its name, and `invoked` and `completed` are the indexes of its events in the history. The `type` `info` means that
its outcome is unknown, and a `final` operation ran after all faults were undone.

In the chart, a lane is a row, a span is a bar in that row, and a band is the shaded period of a fault.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import Block, Content, badge, details, element, omission, shorten, table
from tenfold.chaos.base.report.page import FIRST_TONE, Lane, LaneChart, LegendEntry, Mark, Page, Span
from tenfold.chaos.selftest.checkers.delivery import ACKNOWLEDGE, RECEIVE, RECEIVE_DEAD_LETTERS
from tenfold.chaos.selftest.checkers.fault_periods import FaultPeriod
from tenfold.chaos.selftest.checkers.result import Witness
from tenfold.chaos.selftest.checkers.situations import occurred_ns
from tenfold.chaos.selftest.history import FEED, Event, Operation
from tenfold.chaos.selftest.report.recoveries import events_table, recoveries_near

OPERATIONS_MAX = 10
BANDS_MAX = 20
"""A chart shows at most this many faults, the latest ones."""
TEXT_CHARACTERS_MAX = 400
PROGRAM_CHARACTERS_MAX = 100_000
VALUE_CHARACTERS_MAX = 200
LABEL_VALUE_CHARACTERS_MAX = 24
INSTANT_STEPS = 0.9
"""The width of an operation without duration, which leaves space for its label."""
BAND_MARGIN_STEPS = 0.2
"""Widens the band of a fault on each side, so that one between two adjacent steps is visible."""
OPERATION_NAMES = {
    RECEIVE: "receive",
    RECEIVE_DEAD_LETTERS: "receive dead letter",
    ACKNOWLEDGE: "acknowledge",
    "believe": "rely on lock",
    FEED: "lock is",
}
"""The words to show for the operation names that histories store.

An operation named `FEED` was not sent by a client. It stands for a change of a lock's holder that the shard reported in
its change feed, and its value is the lock's new state.
"""
READS = ("get", "read", RECEIVE, RECEIVE_DEAD_LETTERS)
"""The value of an operation whose name ends like this is its reply."""

CONTRADICTION = LegendEntry("contradicts the others", "bad", emphasis=True)
COMPLETED = LegendEntry("completed", FIRST_TONE)
UNKNOWN = LegendEntry("outcome unknown", "muted", dashed=True)


def draw_witness(
    page: Page, witness: Witness, faults: Sequence[FaultPeriod], recoveries: Sequence[Event] = ()
) -> Block:
    """Return the violation's sentence, a chart of its operations, and a table of their details.

    The chart is added to `page`, and shows the `faults` and the `recoveries`, such as snapshots, of its time.
    `witness` must have operations.
    """
    text = shorten(witness.text, TEXT_CHARACTERS_MAX)
    steps = [element("li", shorten(step, TEXT_CHARACTERS_MAX)) for step in witness.story]
    account = element("ol", steps) if steps else element("p", text)
    if witness.program:
        whole = details("The whole program", element("pre", shorten(witness.program, PROGRAM_CHARACTERS_MAX)))
        account = element("div", element("p", text), element("pre", "\n".join(witness.story)), whole)
    title = (
        [element("h3", shorten(witness.headline, TEXT_CHARACTERS_MAX)), account]
        if witness.headline
        else element("h3", text)
    )
    # The last operation contradicts the others. Reversing puts it first, so that OPERATIONS_MAX never cuts it off.
    # A witness may list an operation twice, and the dictionary drops the duplicates.
    by_invocation = {operation.invoked: operation for operation in reversed(witness.operations)}
    distinct = list(by_invocation.values())
    culprit = distinct[0]
    operations = sorted(distinct[:OPERATIONS_MAX], key=lambda operation: operation.invoked)
    rows = [
        _table_row(number, operation, operation is culprit, witness.senders)
        for number, operation in enumerate(operations, 1)
    ]
    columns = ["", "by", "operation", "key", "value", "response", "sent", "ended"]
    nearby = recoveries_near(recoveries, operations)
    return element(
        "article",
        title,
        page.chart(_build_chart(operations, culprit, faults, nearby, witness.senders)),
        table(columns, rows, numbers=("sent", "ended")),
        omission(len(operations), len(distinct), "operations"),
        events_table(nearby) if nearby else None,
        details("In the checker's terms", element("p", text)) if steps and not witness.program else None,
    )


def describe_call(operation: Operation) -> str:
    """Return an operation as a call with its reply, such as `put('k', 'a') -> version 9`."""
    key, value = operation.key, shorten(operation.value or "", VALUE_CHARACTERS_MAX)
    response = _describe_response(operation)
    if operation.f == FEED:
        return f"the shard reported that the lock {key} is {value}"
    if "." in operation.f:  # A probe records a method of the client, and its further arguments as Python.
        others = operation.value or ""
        if operation.type == "ok":
            others, _, response = others.removeprefix("(").partition(") returned ")
        return f"{operation.f}({', '.join(filter(None, [repr(key), others]))}) -> {response}"
    arguments = ", ".join([repr(key), *_describe_lock_options(operation)])
    if value and operation.f.endswith(READS):
        response = repr(value) if response == "ok" else f"{value!r}, {response}"
    elif value:
        arguments += f", {value!r}"
    call = f"{_describe_operation(operation)}({arguments}) {_describe_condition(operation)}"
    return f"{call.rstrip()} -> {response}"


def _build_chart(
    operations: Sequence[Operation],
    culprit: Operation,
    faults: Sequence[FaultPeriod],
    recoveries: Sequence[Event],
    senders: Mapping[int, str],
) -> LaneChart:
    """Return a chart with a lane for each sender, a span for each operation, and a band for each fault."""
    times_ns_by_event = _axis_events(operations)
    steps = {event: step for step, event in enumerate(times_ns_by_event)}
    times_ns = list(times_ns_by_event.values())

    lanes: dict[str, Lane] = {}
    legend = {}
    for number, operation in enumerate(operations, 1):
        start = steps[operation.invoked]
        end_event = _end_event(operation)
        # An operation without an end runs to the edge of the chart.
        end = len(steps) if end_event is None else max(start + INSTANT_STEPS, steps[end_event])
        is_open = end_event is None
        if operation is culprit:
            style = CONTRADICTION
        elif is_open:
            style = UNKNOWN
        else:
            style = COMPLETED
        legend[style.label] = style
        span = Span(start, end, _span_label(number, operation), style.tone, dashed=is_open, emphasis=style.emphasis)
        sender = _describe_sender(operation, senders)
        lanes.setdefault(sender, Lane(sender, [])).spans.append(span)

    overlapping = [fault for fault in faults if fault.start_ns <= times_ns[-1] and fault.end_ns >= times_ns[0]]
    bands = [_fault_band(fault, times_ns) for fault in overlapping[-BANDS_MAX:]]
    return LaneChart(
        "The operations that prove the violation",
        list(lanes.values()),
        list(legend.values()),
        bands=bands,
        marks=[Mark(max(0, bisect_left(times_ns, occurred_ns(event)) - 0.5), event.note or "") for event in recoveries],
        mark_legend="snapshot or restart" if recoveries else "",
        step_times=[time_ns / 1e9 for time_ns in times_ns],
    )


def _axis_events(operations: Sequence[Operation]) -> dict[int, int]:
    """Return the time in nanoseconds of each event that starts or ends an operation, by the event's index.

    The events are in the order of the history. Each becomes one step of the axis.
    """
    starts = {operation.invoked: operation.invoked_ns for operation in operations}
    ends = {event: operation.done_ns for operation in operations if (event := _end_event(operation)) is not None}
    return dict(sorted((starts | ends).items()))


def _end_event(operation: Operation) -> int | None:
    """Return the index of the event that ended an operation, or None if it may take effect at any later time."""
    return None if operation.type == "info" else operation.completed


def _fault_band(fault: FaultPeriod, step_times_ns: Sequence[int]) -> Span:
    """Return the band of a fault. Each end is placed halfway between the steps before and after its time."""
    start = bisect_left(step_times_ns, fault.start_ns) - 0.5
    end = bisect_left(step_times_ns, fault.end_ns) - 0.5
    return Span(start - BAND_MARGIN_STEPS, end + BAND_MARGIN_STEPS, fault.label)


def _span_label(number: int, operation: Operation) -> str:
    """Return an operation's text in the chart, such as `2. put a with token 7 → version 9`."""
    value = shorten(operation.value or "", LABEL_VALUE_CHARACTERS_MAX)
    request = [f"{number}.", _describe_operation(operation), value, _describe_condition(operation)]
    return " ".join(filter(None, [*request, "→", _describe_response(operation)]))


def _table_row(number: int, operation: Operation, is_culprit: bool, senders: Mapping[int, str]) -> list[Content]:
    """Return an operation's cells in the table below the chart."""
    return [
        badge(f"{number} ✕", "bad") if is_culprit else badge(str(number), "muted"),
        _describe_sender(operation, senders),
        f"{_describe_operation(operation)} {_describe_condition(operation)}",
        element("code", shorten(operation.key, VALUE_CHARACTERS_MAX)),
        element("code", shorten(operation.value, VALUE_CHARACTERS_MAX)) if operation.value else "",
        _describe_response(operation),
        format_instant(operation.invoked_ns, 4),
        "never" if operation.completed_ns is None else format_instant(operation.completed_ns, 4),
    ]


def _describe_sender(operation: Operation, senders: Mapping[int, str]) -> str:
    """Return the process that sent an operation, by its name in `senders` if it has one, or the change feed."""
    return "change feed" if operation.f == FEED else senders.get(operation.process, f"process {operation.process}")


def _describe_operation(operation: Operation) -> str:
    """Return the kind of an operation in standard terms, such as `acknowledge` or `final get`."""
    name = OPERATION_NAMES.get(operation.f, operation.f)
    return f"final {name}" if operation.final else name


def _describe_lock_options(operation: Operation) -> list[str]:
    """Return the options of a request for a lock or its lease, and the lease, by which the checker's text names it."""
    request = operation.lock_request
    options = {
        "lease": request.lease and f"{request.lease:x}",
        "mode": request.mode,
        "permits": request.capacity and f"{request.permits} of {request.capacity}",
        "ttl_ms": request.ttl_ms,
        "wait_ms": request.wait_ms,
        "delay_ms": request.delay_ms,
        "reentrant": request.reentrant,
    }
    return [f"{name}={value}" for name, value in options.items() if value and operation.f != "put"]


def _describe_condition(operation: Operation) -> str:
    """Return the version or the fencing token on which an operation depends, or "" if it has neither."""
    if operation.expected is not None:
        return f"on version {operation.expected}"
    return f"with token {operation.lock_request.token}" if operation.lock_request.token else ""


def _describe_response(operation: Operation) -> str:
    """Return an operation's outcome in a few words."""
    if operation.is_mismatch:  # a compare-and-set that found another version
        return f"refused at version {operation.version}"
    if operation.type != "ok":
        outcome = "failed" if operation.type == "fail" else "unknown"
        return f"{outcome}: {shorten(operation.error or 'no answer', VALUE_CHARACTERS_MAX)}"
    if operation.lists:
        return ", ".join(str(elements or "absent") for elements in operation.lists)
    if operation.lock_reply.token:
        return f"token {operation.lock_reply.token}"
    if operation.version is not None:
        return f"version {operation.version}" if operation.version else "absent"
    if operation.f in (RECEIVE, RECEIVE_DEAD_LETTERS) and not operation.value:
        return "empty"
    return "no longer held" if operation.held is False else "ok"
