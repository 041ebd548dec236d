"""The faults of a run's timeline, on its own clock."""

from collections.abc import Sequence

from tenfold.chaos.base.report.markup import Block, section, table
from tenfold.chaos.nemesis.entry import KILL_HOLDER
from tenfold.chaos.nemesis.schedules.timeline import LATE_S
from tenfold.chaos.selftest.checkers.timeline import TimedFault
from tenfold.chaos.selftest.report.node_faults import describe_restart

COLUMNS = ("at", "for", "fault", "note")


def timeline_section(faults: Sequence[TimedFault], screen_rows: int, title: str = "Timeline") -> Block | None:
    introduction = "All times in this report count from the start of the timeline, when the clients were ready."
    return section(title, introduction, table(COLUMNS, _rows(faults), screen_rows=screen_rows)) if faults else None


def _rows(faults: Sequence[TimedFault]) -> list[list[str]]:
    return [[f"{fault.start_s:.1f} s", _length(fault), _label(fault), _remark(fault)] for fault in faults]


def _label(fault: TimedFault) -> str:
    """Return the fault with its nodes, and the role that stood for them, as in `kill n2 (key:x)`."""
    nodes = "+".join(fault.nodes) or fault.target
    role = f" ({fault.target})" if fault.target not in ("", nodes) else ""
    return f"{fault.kind} {nodes}{role}".strip()


def _length(fault: TimedFault) -> str:
    if fault.kind == KILL_HOLDER or not fault.nodes:
        return ""
    return f"{fault.end_s - fault.start_s:.1f} s{describe_restart(fault.restart_s)}"


def _remark(fault: TimedFault) -> str:
    remark = f"no effect, because {fault.no_effect}" if fault.no_effect else fault.note
    lateness = f"late, it was due at {fault.due_s:g} s" if fault.start_s - fault.due_s > LATE_S else ""
    return "; ".join(filter(None, [remark, lateness]))
