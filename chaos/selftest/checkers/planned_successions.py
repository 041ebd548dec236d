"""Says when a shard's leader provably kept, or handed over, what it had only in memory.

A *succession* is a run of leaderships in consecutive terms, each of which began with a planned transfer. It is
undisturbed while no node has a fault other than a clean stop or a move, and the host lets the nodes run. A history
without observations of leaders, such as a simulated one, has none.
"""

from collections import defaultdict

from tenfold.chaos.nemesis.effects import Effect
from tenfold.chaos.selftest.checkers.excuses import Excuses
from tenfold.chaos.selftest.checkers.leaders import Interval
from tenfold.chaos.selftest.checkers.node_health import NodeHealth
from tenfold.chaos.selftest.checkers.stability import CAMPAIGN, LED, Cause
from tenfold.chaos.selftest.history import History


class PlannedSuccessions:
    def __init__(self, history: History) -> None:
        self._health = NodeHealth(history)
        self._excuses = Excuses(history)
        events = history.cluster_events
        campaigns = (event for event in events if (event.f, event.type) == (CAMPAIGN, "ok"))
        transfers = {(event.shard, event.term) for event in campaigns if event.value == Cause.TRANSFER}
        self._periods: dict[int | None, list[Interval]] = defaultdict(list)
        last_terms: dict[int | None, int] = {}
        for leadership in sorted((event for event in events if event.f == LED), key=lambda event: event.term):
            shard, term = leadership.shard, leadership.term
            periods = self._periods[shard]
            continues = (shard, term) in transfers and last_terms.get(shard) == term - 1
            start_ns = periods.pop().start_ns if continues else leadership.occurred_ns or 0
            periods.append(Interval(start_ns, leadership.time - self._health.unit_ns))  # Its end is noticed late.
            last_terms[shard] = term

    def has_kept_memory(self, shard: int | None, first_ns: int, last_ns: int) -> bool:
        return (
            any(start_ns <= first_ns and last_ns <= end_ns for start_ns, end_ns in self._periods[shard])
            and not self._excuses.has_node_fault(Effect.TAKES_DOWN | Effect.DELAYS, first_ns, last_ns)
            and self._health.were_all_mostly_running(Interval(first_ns, last_ns))
        )
