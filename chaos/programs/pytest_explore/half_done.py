"""Tell whether a call that failed openly has done only a part of its work. Nothing here does I/O.

Without faults, the call takes the data from one state to another. A failed call may leave it in either. If the test's
own transaction hides the data, the requests show what would have been committed without that transaction.
"""

from __future__ import annotations

from collections.abc import Sequence

from tenfold.chaos.programs.explore.comparison import Difference
from tenfold.chaos.programs.explore.evidence import lasting_writes
from tenfold.chaos.programs.explore.sentences import describe_request
from tenfold.chaos.programs.gating.trace import Request
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Layer
from tenfold.chaos.programs.pytest_explore.recording import Recording, has_lasted


class InterruptedCall:
    """The statement of a test that got the last fault of `run`. `clean` is a rerun without faults."""

    def __init__(self, run: Recording, clean: Recording) -> None:
        self._run = run
        self._clean = clean
        self._hit = list(run.trace.hits.values())[-1]
        self.step = run.origin_of(self._hit).step
        self._usual_writes = [
            request
            for request in clean.requests_of(self.step)
            if has_lasted(request) or (request.has_changed_data and request.message.id in clean.hidden_commits)
        ]

    @property
    def can_be_judged(self) -> bool:
        """Whether the fault came amid several writes, and no later statement of the test changed the data."""
        run, step = self._run, self.step
        last_step = max(origin.step for origin in run.origins.values())
        if not step or any(run.lasting_writes(later) for later in range(step + 1, last_step + 1)):
            return False
        if self._has_several_calls:
            return False
        count = max(len(self._usual_writes), len(lasting_writes(self._clean.requests_of(step))))
        return count > 1 and any(request.message.is_write for request in run.requests_of(step))

    @property
    def _has_several_calls(self) -> bool:
        """Whether the writes come from separate calls of the code under test, as in a helper or a comprehension."""
        origins = map(self._clean.origin_of, self._usual_writes)
        numbers = [origin.number for origin in origins if origin.layer is Layer.APPLICATION]
        return any(
            0 < sum(call.first_request <= number <= call.after_request for number in numbers) < len(numbers)
            for call in self._clean.ending.returns
        )

    @property
    def is_hidden(self) -> bool:
        return not all(map(has_lasted, self._usual_writes))

    @property
    def has_partly_written(self) -> bool:
        written = {request.point for request in self._run.lasting_writes(self.step)}
        return bool(written and {request.point for request in self._usual_writes} - written)

    def describe_hidden_work(self) -> str | None:
        """Describe a write that would have lasted without a later one. Return "" if none has, and None if unknown."""
        clean, trace = self._clean, self._run.trace
        usual_hit = clean.trace.request_at(self._hit.point)
        later = [request for request in trace.requests_after(self._hit) if request.point != self._hit.point]
        # After an error, the test's transaction refuses the writes with which a handler would have cleaned up.
        if usual_hit is None or len(trace.hits) > 1 or any(request.message.is_write for request in later):
            return None
        has_hit_lasted = any(map(has_lasted, trace.attempts(next(iter(trace.hits)))))
        end = usual_hit.message.id + has_hit_lasted
        done = [write for write in self._usual_writes if self._commit_of(write) < end]
        undone = [write for write in self._usual_writes if write not in done]
        if not done or not undone:
            return ""
        # One call of an ORM may make its writes atomic without a savepoint, as Django's delete() does.
        if clean.origin_of(done[0]).callers == clean.origin_of(undone[-1]).callers:
            return None
        return (
            f"{describe_request(done[-1])} would last without {describe_request(undone[0])}, "
            "unless the application has a transaction for which the test's own stands in"
        )

    def _commit_of(self, write: Request) -> int:
        return self._clean.hidden_commits.get(write.message.id, write.message.id)


def describe_half_done(done: Sequence[Difference], undone: Sequence[Difference]) -> str:
    """Describe data that differs both from the state before the call and from that after it. Otherwise return ""."""
    # What differs from both in the same way, such as the time of an earlier step, is no work of this call.
    common = {difference.text for difference in done} & {difference.text for difference in undone}
    done, undone = ([difference for difference in side if difference.text not in common] for side in (done, undone))
    if not done or not undone:
        return ""
    return f"compared with before the call, {done[0].text}; compared with a complete call, {undone[0].text}"
