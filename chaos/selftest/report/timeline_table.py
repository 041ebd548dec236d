"""The faults of a run's timeline, on its own clock, for the terminal and both reports."""

from collections.abc import Iterator, Sequence

from tenfold.chaos.base.report.markup import Block, section, table
from tenfold.chaos.nemesis.entry import KILL_HOLDER
from tenfold.chaos.nemesis.schedules.timeline import LATE_S
from tenfold.chaos.selftest.checkers.result import markdown_table, one_line
from tenfold.chaos.selftest.checkers.timeline import TimedFault, timeline_start_ns
from tenfold.chaos.selftest.history import History
from tenfold.chaos.selftest.report.node_faults import describe_restart

COLUMNS = ("at", "for", "fault", "note")
TERMINAL_FAULTS_MAX = 20


def timeline_lines(
    faults: Sequence[TimedFault], heading: str = "timeline", limit: int = TERMINAL_FAULTS_MAX
) -> Iterator[str]:
    """Yield the lines for a terminal, ending with an empty one, or nothing if there is no fault."""
    if not faults:
        return
    yield f"  {heading}"
    for fault in faults[:limit]:
        length = f" for {_length(fault)}" if fault.nodes and _length(fault) else ""
        remark = f": {_remark(fault)}" if _remark(fault) else ""
        yield "    " + one_line(f"{_label(fault)} at {fault.start_s:.1f} s{length}{remark}")
    if len(faults) > limit:
        yield f"    and {len(faults) - limit} more"
    yield ""


def timeline_markdown(history: History, faults: Sequence[TimedFault]) -> Iterator[str]:
    if faults:
        yield from ["", "## Timeline", "", _explain_clocks(history), "", *markdown_table(COLUMNS, _rows(faults))]


def timeline_section(history: History, faults: Sequence[TimedFault]) -> Block | None:
    return section("Timeline", _explain_clocks(history), table(COLUMNS, _rows(faults))) if faults else None


def _explain_clocks(history: History) -> str:
    return (
        "Times in this report count from the start of the timeline, when the clients were ready. That was "
        f"{timeline_start_ns(history) / 1e9:.2f} s into the run, from whose start the history counts."
    )


def _rows(faults: Sequence[TimedFault]) -> list[list[str]]:
    return [[f"{fault.start_s:.1f} s", _length(fault), _label(fault), _remark(fault)] for fault in faults]


def _label(fault: TimedFault) -> str:
    """Return the fault with its nodes, and the role that stood for them, as in `kill n2 (key:x)`."""
    nodes = "+".join(fault.nodes) or fault.target
    role = f" ({fault.target})" if fault.target not in ("", nodes) else ""
    return f"{fault.kind} {nodes}{role}".strip()


def _length(fault: TimedFault) -> str:
    if fault.kind == KILL_HOLDER:
        return ""
    return f"{fault.end_s - fault.start_s:.1f} s{describe_restart(fault.restart_s)}"


def _remark(fault: TimedFault) -> str:
    remark = f"no effect, because {fault.no_effect}" if fault.no_effect else fault.note
    lateness = f"late, it was due at {fault.due_s:g} s" if fault.start_s - fault.due_s > LATE_S else ""
    return "; ".join(filter(None, [remark, lateness]))
