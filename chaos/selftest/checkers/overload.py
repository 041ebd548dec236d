"""Measures for how much of a run the host was overloaded."""

from tenfold.chaos.selftest.checkers.leaders import Interval, clip_intervals, covered_ms, lag_intervals
from tenfold.chaos.selftest.checkers.node_health import STARVED
from tenfold.chaos.selftest.checkers.outage_evidence import CONTENDED
from tenfold.chaos.selftest.checkers.timeline import timeline_start_ns
from tenfold.chaos.selftest.history import History

DISTORTING_SHARE = 0.1
"""A host that is overloaded for less of a run hardly changes its median latencies."""


def measure_overload(history: History) -> float:
    """Return the share of the run, from the start of its timeline, in which a node or the clients lacked a CPU."""
    events = (event for event in history.cluster_events if event.f in (STARVED, CONTENDED))
    starved = [Interval(event.occurred_ns or 0, event.until_ns or event.time) for event in events]
    start_ns = timeline_start_ns(history)
    starved_ms = covered_ms(clip_intervals([*starved, *lag_intervals(history)], start_ns, history.end_ns))
    return 1e6 * starved_ms / max(1, history.end_ns - start_ns)
