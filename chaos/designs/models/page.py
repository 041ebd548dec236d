"""Draw a user's history: the proof of each violation, and all operations by client.

A *scene* is a few operations together with the faults and leases of their clients. Its chart gives one step of the axis
to each start and each end, because a pause lasts seconds and a request a millisecond. A *lapse* is a lease that ran out
while its holder was paused, partitioned or dead. A scene states what happened at the time; it claims no cause.

A *moment* is a time in nanoseconds. The operations of a history file have no times, and their moments are lines.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from tenfold.chaos.base.report.clock import format_instant
from tenfold.chaos.base.report.markup import (
    Block,
    Content,
    badge,
    details,
    element,
    format_duration,
    omission,
    section,
    shorten,
    table,
)
from tenfold.chaos.base.report.page import FIRST_TONE, Heading, Lane, LaneChart, LegendEntry, Mark, Page, Span
from tenfold.chaos.designs.models.operation import Operation, mention, show_call, show_name, show_outcome
from tenfold.chaos.designs.models.proofs import Violation

# These limits keep the page small, however long the history is.
SCENES_MAX = 3
FAULTS_PER_SCENE_MAX = 3
BANDS_PER_SCENE_MAX = 10
LATER_OPERATIONS_MAX = 2
"""The scene of a lapse shows this many operations that other clients completed after it."""
DRAWN_OPERATIONS_MAX = 2000
LISTED_OPERATIONS_MAX = 300
LANES_MAX = 60
VALUE_CHARACTERS_MAX = 300

CONTRADICTION = LegendEntry("contradicts the others", "bad", emphasis=True)
COMPLETED = LegendEntry("completed", FIRST_TONE)
UNKNOWN = LegendEntry("outcome unknown", "muted", dashed=True)
FAILED = LegendEntry("failed", "muted")
LEASE = LegendEntry("lease", "good")
CLIENT_FAULT = LegendEntry("fault of the client", "warning")


class _Wording(NamedTuple):
    """The label of a client's fault, and the clauses for its start and its end."""

    label: str
    start: str
    end: str = ""


WORDINGS = {
    "pause": _Wording("paused", "{client} is paused for {duration} {place}", "{client} resumes"),
    "kill": _Wording("killed", "{client} is killed {place}"),
    "partition": _Wording(
        "partitioned", "{client} is partitioned for {duration} {place}", "{client} is connected again"
    ),
    "lost-reply": _Wording("replies lost", "the write of {client} is sent, but the network loses the replies"),
    "late-request": _Wording(
        "write held back",
        "the network holds back the write of {client} for {duration}",
        "the network passes on the write of {client} that it had held back",
    ),
    "clock": _Wording("wrong clock", "{client} gets a wrong clock: {place}"),
}


class Fault(NamedTuple):
    """A fault of a node, or of `client`. A client's fault has one of the labels of `WORDINGS`."""

    label: str
    start_ns: int
    end_ns: int
    client: int | str | None = None
    place: str = ""
    """Where the client was, such as `before the request at design.py:7`."""
    position: int = 0
    """The position of its start in the order of all events."""


class Lease(NamedTuple):
    """One hold of the lock `name`. It ended with a release, unless it `expired`."""

    client: int | str
    name: str
    start_ns: int
    end_ns: int
    expired: bool


class Run(NamedTuple):
    """Everything that the page shows."""

    operations: Sequence[Operation]
    violations: Sequence[Violation] = ()
    faults: Sequence[Fault] = ()
    leases: Sequence[Lease] = ()

    @property
    def has_times(self) -> bool:
        return not self.operations or self.operations[0].invoked_ns is not None

    def show_moment(self, moment: int) -> str:
        return format_instant(moment, 3) if self.has_times else f"line {moment}"


class _Scene(NamedTuple):
    operations: Sequence[Operation]
    faults: Sequence[Fault]
    leases: Sequence[Lease]
    culprit: Operation | None = None


def write_history_page(path: Path, heading: Heading, run: Run) -> None:
    """Write a page that consists of `history_sections`."""
    page = Page(max(map(_end, run.operations), default=0) / 1e9, [])
    page.write(path, heading, history_sections(page, run))


def history_sections(page: Page, run: Run, *, with_lapses: bool = True) -> list[Block]:
    """Return the proofs of the violations, or without any the last lapses, and then the whole history."""
    axis = "The axis keeps the order of events, but is not to scale."
    sections = []
    if run.violations:
        shown = run.violations[:SCENES_MAX]
        proofs = [_draw_scene(page, run, _violation_scene(run, violation), violation.text) for violation in shown]
        omitted = omission(len(shown), len(run.violations), "keys with a violation")
        introduction = f"An operation takes effect at one instant between the ends of its bar. {axis}"
        sections.append(section("The operations that contradict each other", introduction, proofs, omitted))
    elif with_lapses and (lapses := _lapses(run)):
        scenes = [_draw_scene(page, run, _lapse_scene(run, *lapse), "") for lapse in lapses[-SCENES_MAX:]]
        introduction = f"These clients lost a lock during a fault. A correct design tolerates that. {axis}"
        omitted = omission(len(scenes), len(lapses), "leases, the last ones,")
        sections.append(section("Leases that ran out", introduction, scenes, omitted))
    return [*sections, _history_section(page, run)]


def fault_events(fault: Fault) -> list[tuple[int, str]]:
    """Return the time and the clause of a fault's start, and of its end if that is worth one."""
    duration = format_duration((fault.end_ns - fault.start_ns) / 1e9)
    if fault.client is None:
        length = f" for {duration}" if fault.end_ns > fault.start_ns else ""
        return [(fault.start_ns, f"a fault hits the cluster{length}: {fault.label}")]
    wording = WORDINGS[fault.label]
    words = {"client": f"client {show_name(fault.client)}", "duration": duration, "place": fault.place}
    clauses = ((fault.start_ns, wording.start), (fault.end_ns, wording.end))
    return [(moment, clause.format(**words).rstrip()) for moment, clause in clauses if clause]


def _start(operation: Operation) -> int:
    return operation.invoked if operation.invoked_ns is None else operation.invoked_ns


def _end(operation: Operation) -> int:
    """Return the moment at which the client stopped waiting, or else that of the start."""
    end = operation.completed if operation.invoked_ns is None else operation.completed_ns
    return _start(operation) if end is None else end


def _overlaps(period: Fault | Lease, start: int, end: int) -> bool:
    return period.start_ns <= end and start <= period.end_ns


def _lapses(run: Run) -> list[tuple[Fault, Lease]]:
    expired = [lease for lease in run.leases if lease.expired]
    return [
        (fault, lease)
        for fault in sorted(run.faults, key=lambda fault: fault.end_ns)
        for lease in expired
        if lease.client == fault.client and fault.start_ns <= lease.end_ns <= fault.end_ns
    ]


def _interrupted_by(run: Run, fault: Fault) -> list[Operation]:
    """Return the operation that the client was in when the fault began, if there is one."""
    begun = [op for op in run.operations if op.client == fault.client and _start(op) <= fault.start_ns]
    return [op for op in begun[-1:] if op.completed is None or _end(op) >= fault.start_ns]


def _violation_scene(run: Run, violation: Violation) -> _Scene:
    """Return the proof with the faults of its own operations, and with the lapses of other clients at that time."""
    proof = violation.operations
    start, end = min(map(_start, proof)), max(map(_end, proof))
    affecting = [fault for fault in run.faults if any(_affects(fault, operation) for operation in proof)]
    lapsed = [fault for fault, _ in reversed(_lapses(run)) if _overlaps(fault, start, end)]
    affecting.sort(key=lambda fault: fault not in lapsed)
    is_own_lapse = bool(affecting) and affecting[0] in lapsed
    faults = list(dict.fromkeys(affecting if is_own_lapse else [*lapsed, *affecting]))[:FAULTS_PER_SCENE_MAX]
    interrupted = [operation for fault in faults for operation in _interrupted_by(run, fault)]
    return _complete_scene(run, [*proof, *interrupted], faults, proof[-1])


def _lapse_scene(run: Run, fault: Fault, lease: Lease) -> _Scene:
    others = [op for op in run.operations if op.client != fault.client and op.outcome == "ok"]
    later = sorted((op for op in others if lease.end_ns <= _end(op) <= fault.end_ns), key=_end)
    return _complete_scene(run, [*_interrupted_by(run, fault), *later[:LATER_OPERATIONS_MAX]], [fault], None)


def _affects(period: Fault | Lease, operation: Operation) -> bool:
    return period.client == operation.client and _overlaps(period, _start(operation), _end(operation))


def _complete_scene(run: Run, operations: list[Operation], faults: list[Fault], culprit: Operation | None) -> _Scene:
    """Add the leases that ran out during the faults, and the last one that each operation took or held."""
    leases = [lease for fault, lease in _lapses(run) if fault in faults]
    for operation in operations:
        held = (lease for lease in run.leases if _affects(lease, operation))
        inner = [lease for lease in held if lease.end_ns > _start(operation) and lease.start_ns < _end(operation)]
        leases += sorted(inner, key=lambda lease: lease.start_ns)[-1:]
    ordered = sorted(set(operations), key=lambda operation: operation.invoked)
    return _Scene(ordered, faults, list(dict.fromkeys(leases)), culprit)


def _format_events(run: Run, events: list[tuple[int, str]]) -> list[str]:
    return [f"At {run.show_moment(moment)}, {text}." for moment, text in sorted(events, key=lambda event: event[0])]


def _events(scene: _Scene) -> list[tuple[int, str]]:
    events: list[tuple[int, str]] = []
    for lease in scene.leases:
        client, lock = f"client {show_name(lease.client)}", show_name(lease.name)
        events.append((lease.start_ns, f"{client} acquires the lock {lock}"))
        if lease.expired:
            events.append((lease.end_ns, f"the lease of {client} on {lock} runs out"))
    for fault in scene.faults:
        events += fault_events(fault)
    for operation in scene.operations:
        returns = "succeeds" if show_outcome(operation) == "ok" else f"returns {show_outcome(operation)}"
        unknown = "begins, and never ends" if operation.completed is None else "ends with an unknown outcome"
        ending = {"ok": returns, "failed": "fails", "unknown": unknown}[operation.outcome]
        events.append((_end(operation), f"{mention(operation)} {ending}"))
    return events


def _draw_scene(page: Page, run: Run, scene: _Scene, title: str) -> Block:
    # In the simulator, events often have the same time. Their positions then keep them apart.
    moments = {(_start(op), op.invoked) for op in scene.operations}
    moments |= {(_end(op), op.completed) for op in scene.operations if op.completed is not None}
    periods: list[Fault | Lease] = [*scene.faults, *scene.leases]
    times = {moment for period in periods for moment in (period.start_ns, period.end_ns)}
    steps = sorted(moments | {(moment, 0) for moment in times - {moment for moment, _ in moments}})

    def to_x(moment: int, position: int = 0) -> float:
        step = bisect_left(steps, (moment, position))
        return step if step < len(steps) and steps[step][0] == moment else step - 0.5

    rows = _Rows()
    for operation in scene.operations:
        has_end = operation.outcome != "unknown" and operation.completed is not None
        end = to_x(_end(operation), operation.completed or 0) if has_end else len(steps)
        rows.add_operation(operation, to_x(_start(operation), operation.invoked), end, operation is scene.culprit)
    rows.add_periods(scene.faults, scene.leases, to_x)
    of_nodes = [fault for fault in run.faults if fault.client is None and _overlaps(fault, steps[0][0], steps[-1][0])]
    chart = rows.chart("The operations, faults and leases", of_nodes[-BANDS_PER_SCENE_MAX:], to_x)
    chart.marks = [Mark(to_x(lease.end_ns), "the lease runs out") for lease in scene.leases if lease.expired]
    chart.mark_legend = "the lease runs out" if chart.marks else ""
    chart.step_labels = [run.show_moment(moment) for moment, _ in steps]
    return element(
        "article",
        element("h3", title) if title else None,
        page.chart(chart),
        element("ol", (element("li", sentence) for sentence in _format_events(run, _events(scene))))
        if scene.culprit is None  # A violation has its own story.
        else None,
        _operations_table(run, scene.operations, [scene.culprit]) if scene.operations else None,
    )


def _history_section(page: Page, run: Run) -> Block:
    if not run.operations:
        return section("The history", "No operation was recorded.")
    culprits = [violation.operations[-1] for violation in run.violations]
    everything = sorted(run.operations, key=lambda operation: operation.invoked)
    drawn = _around(everything, culprits, DRAWN_OPERATIONS_MAX)
    listed = _around(everything, culprits, LISTED_OPERATIONS_MAX)
    start, end = _start(drawn[0]), max(map(_end, drawn))

    def to_x(moment: int) -> float:
        return moment / 1e9 if run.has_times else moment

    rows = _Rows()
    for operation in drawn:
        rows.add_operation(operation, to_x(_start(operation)), to_x(_end(operation)), operation in culprits)
    faults = [fault for fault in run.faults if _overlaps(fault, start, end)]
    rows.add_periods([fault for fault in faults if fault.client is not None], [], to_x)
    chart = rows.chart("All operations", [fault for fault in faults if fault.client is None], to_x)
    chart.start, chart.end = to_x(start), max(to_x(end), to_x(start + 1))
    chart.unit = "" if run.has_times else "line"
    lanes = len(chart.lanes)
    del chart.lanes[LANES_MAX:]
    return section(
        "The history",
        "Point at a bar to see its operation.",
        page.chart(chart),
        omission(len(drawn), len(everything), "operations"),
        omission(len(chart.lanes), lanes, "rows"),
        details(
            "As a table",
            _operations_table(run, listed, culprits),
            omission(len(listed), len(everything), "operations"),
        ),
    )


def _around(operations: list[Operation], culprits: list[Operation], count: int) -> list[Operation]:
    """Return `count` consecutive operations that contain the first culprit, or else the last ones."""
    end = operations.index(culprits[0]) + count // 4 if culprits else len(operations)
    start = max(0, min(end, len(operations)) - count)
    return operations[start : start + count]


class _Rows:
    """Collects the bars of a chart. Each client has rows for its operations, then for its leases and its faults."""

    def __init__(self) -> None:
        self._spans: dict[int | str, dict[str, list[Span]]] = defaultdict(lambda: defaultdict(list))
        self._legend: dict[str, LegendEntry] = {}

    def add_operation(self, operation: Operation, start: float, end: float, is_culprit: bool) -> None:
        style = (
            CONTRADICTION if is_culprit else {"ok": COMPLETED, "failed": FAILED, "unknown": UNKNOWN}[operation.outcome]
        )
        label = f"{show_call(operation)} → {show_outcome(operation)}"
        detail = f"{label}, key {show_name(operation.key)}" if operation.key else None
        self._add(operation.client, "", start, end, label, style, detail)

    def add_periods(self, faults: Sequence[Fault], leases: Sequence[Lease], to_x: Callable[[int], float]) -> None:
        for lease in leases:
            label = f"holds {show_name(lease.name)}" + (", then expires" if lease.expired else "")
            self._add(lease.client, "lease", to_x(lease.start_ns), to_x(lease.end_ns), label, LEASE)
        for fault in faults:
            label = f"{WORDINGS[fault.label].label} for {format_duration((fault.end_ns - fault.start_ns) / 1e9)}"
            self._add(fault.client or 0, "fault", to_x(fault.start_ns), to_x(fault.end_ns), label, CLIENT_FAULT)

    def _add(
        self,
        client: int | str,
        row: str,
        start: float,
        end: float,
        label: str,
        style: LegendEntry,
        detail: str | None = None,
    ) -> None:
        self._legend[style.label] = style
        self._spans[client][row].append(Span(start, end, label, style.tone, detail, style.dashed, style.emphasis))

    def chart(self, label: str, bands: Sequence[Fault], to_x: Callable[[int], float]) -> LaneChart:
        lanes = [
            Lane(f"client {show_name(client)} {row}".rstrip(), spans)
            for client in sorted(self._spans, key=lambda client: (isinstance(client, str), client))
            for row, all_spans in self._spans[client].items()
            for spans in _without_overlaps(all_spans)
        ]
        shaded = [Span(to_x(fault.start_ns), to_x(fault.end_ns), fault.label) for fault in bands]
        return LaneChart(label, lanes, list(self._legend.values()), bands=shaded)


def _without_overlaps(spans: list[Span]) -> list[list[Span]]:
    """Distribute bars over as few rows as possible."""
    rows: list[list[Span]] = []
    for span in sorted(spans, key=lambda span: span.start):
        if (row := next((row for row in rows if row[-1].end <= span.start), None)) is None:
            rows.append(row := [])
        row.append(span)
    return rows


def _operations_table(run: Run, operations: Sequence[Operation], culprits: Sequence[Operation | None]) -> Block:
    def code(value: object) -> Content:
        return "" if value is None else element("code", shorten(repr(value), VALUE_CHARACTERS_MAX))

    rows = [
        [
            badge("✕", "bad") if operation in culprits else "",
            show_name(operation.client),
            show_name(operation.name),
            element("code", show_name(operation.key)) if operation.key else "",
            code(operation.value),
            code(operation.result) if operation.outcome == "ok" else "",
            shorten(": ".join(filter(None, [operation.outcome, operation.error])), VALUE_CHARACTERS_MAX),
            run.show_moment(_start(operation)),
            "never" if operation.completed is None else run.show_moment(_end(operation)),
        ]
        for operation in operations
    ]
    columns = ["", "client", "operation", "key", "value", "result", "outcome", "began", "ended"]
    return table(columns, rows, numbers=("began", "ended"))
