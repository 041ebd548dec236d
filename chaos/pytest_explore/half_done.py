"""Tell whether a call that failed openly has done only a part of its work. Nothing here does I/O.

Without faults, the call takes the data from one state to another. A failed call may leave it in either.
"""

from __future__ import annotations

from collections.abc import Sequence

from tenfold.chaos.explore.comparison import Difference
from tenfold.chaos.pytest_explore.recording import Recording


def interrupted_step(run: Recording, clean: Recording) -> int | None:
    """Return the disturbed step of the test if it made some of its usual writes, and no later step wrote anything."""
    step = run.origin_of(list(run.trace.hits.values())[-1]).step
    last_step = max(origin.step for origin in run.origins.values())
    if not step or any(run.lasting_writes(later) for later in range(step + 1, last_step + 1)):
        return None
    written = {request.point for request in run.lasting_writes(step)}
    usual = {request.point for request in clean.lasting_writes(step)}
    return step if written and usual - written else None


def describe_half_done(done: Sequence[Difference], undone: Sequence[Difference]) -> str:
    """Describe data that differs both from the state before the call and from that after it. Otherwise return ""."""
    # What differs from both in the same way, such as the time of an earlier step, is no work of this call.
    common = {difference.text for difference in done} & {difference.text for difference in undone}
    done, undone = ([difference for difference in side if difference.text not in common] for side in (done, undone))
    if not done or not undone:
        return ""
    return f"compared with before the call, {done[0].text}; compared with a complete call, {undone[0].text}"
