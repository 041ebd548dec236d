"""Keep track of the routes of one test that write: whether a race of each was judged, and if not, why.

"Nothing was found" says something only about the routes whose races were judged. The summary lists all others.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from tenfold.chaos.programs.explore.planning.candidate import Candidate
from tenfold.chaos.programs.explore.runs import TRIED, Result
from tenfold.chaos.programs.gating.plan import Plan
from tenfold.chaos.programs.pytest_explore.race_obstacles import COPY_TAKES_OTHER_PATH, with_advice


class RouteCoverage:
    """`obstructed` says why each of its routes has no plans among the `candidates`."""

    def __init__(self, candidates: Iterable[Candidate], obstructed: Mapping[str, str]) -> None:
        pairings = (candidate.plan[0].pairing for candidate in candidates)
        planned = [pairing.a.route for pairing in pairings if pairing is not None]
        self.is_judged = dict.fromkeys([*planned, *obstructed], False)
        self._obstacles = obstructed
        self._not_reached: set[str] = set()

    def note_results(self, plan: Plan, results: Collection[Result]) -> None:
        """Note what the search has recorded for the plan of a race."""
        pairing = plan[0].pairing
        assert pairing is not None
        if any(result in TRIED for result in results):
            self.is_judged[pairing.a.route] = True
        elif Result.NOT_REACHED in results:
            self._not_reached.add(pairing.a.route)

    def unjudged(self, reasons_of_search: Mapping[str, str]) -> dict[str, str]:
        """Return the reason and the advice for each route, or pair of routes, whose races were not judged."""
        never_reached = [route for route in sorted(self._not_reached) if not self.is_judged.get(route)]
        return {
            **dict.fromkeys(never_reached, COPY_TAKES_OTHER_PATH),
            **{routes: with_advice(reason) for routes, reason in reasons_of_search.items()},
            **self._obstacles,
        }
