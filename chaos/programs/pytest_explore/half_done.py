"""Tell whether a call that failed openly has done only a part of its work. Nothing here does I/O.

A call *fails openly* if it tells its caller of the failure, by an exception or by its result.

Without faults, a call takes the data from one state to another. A call that fails may leave it in either, but not in
between. If `transfer()` debits Alice, gets an error as it credits Bob, and raises that error, it is honest, and has
still lost money.

The call is the *step* of the test, one statement, in which the last fault hit. Its work is judged in one of two ways:

- By the data. The runner compares the final data with that before and after the step in clean runs. The work is half
  done if the data differs from both.
- By the requests, if the writes are *hidden*: a fixture keeps a transaction open around the test, so no dump shows
  them. The application's savepoints then stand for its transactions, and say what would have been committed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from tenfold.chaos.programs.explore.comparison import Difference
from tenfold.chaos.programs.explore.evidence import lasting_writes
from tenfold.chaos.programs.explore.sentences import describe_request
from tenfold.chaos.programs.gating.trace import Request
from tenfold.chaos.programs.in_process.pytest_plugin.messages import Layer
from tenfold.chaos.programs.pytest_explore.recording import Recording, has_lasted


@dataclass(frozen=True)
class Leftovers:
    """What a call that failed openly has left behind."""

    half_done: str = ""
    """Describes a part of its work that has lasted without the rest. It is empty if the call did all or nothing."""


class InterruptedCall:
    """The step of a test that got the last fault of `run`. `clean` is a rerun without faults."""

    def __init__(self, run: Recording, clean: Recording) -> None:
        self._run = run
        self._clean = clean
        self._fault, self._hit = list(run.trace.hits.items())[-1]
        self.step = run.origin_of(self._hit).step
        """It is 0 if the request came from outside the test's body."""
        self._usual_writes = list(filter(self._is_part_of_work, clean.requests_of(self.step)))

    def _is_part_of_work(self, clean_request: Request) -> bool:
        """Return whether a request makes a change last, or would do so without the fixture's transaction."""
        would_be_committed = clean_request.message.id in self._clean.hidden_commits
        return has_lasted(clean_request) or (clean_request.has_changed_data and would_be_committed)

    @property
    def can_be_judged(self) -> bool:
        """Whether the step is one call with several writes, and the final data is still as that call left it."""
        if not self.step or self._has_later_step_written or self._has_several_calls:
            return False
        # `_usual_writes` has only the commit of a transaction. Its statements count too, since a fault can part them.
        statements = lasting_writes(self._clean.requests_of(self.step))
        has_several_writes = len(self._usual_writes) > 1 or len(statements) > 1
        has_begun_to_write = any(request.message.is_write for request in self._run.requests_of(self.step))
        return has_several_writes and has_begun_to_write

    @property
    def _has_later_step_written(self) -> bool:
        last_step = max(origin.step for origin in self._run.origins.values())
        return any(self._run.lasting_writes(later) for later in range(self.step + 1, last_step + 1))

    @property
    def _has_several_calls(self) -> bool:
        """Whether the step calls the code under test more than once, as a helper or a comprehension may.

        Each call may then be atomic by itself. That shows in a call which sends some of the writes, but not all.
        """
        origins = map(self._clean.origin_of, self._usual_writes)
        numbers = [origin.number for origin in origins if origin.layer is Layer.APPLICATION]
        for call in self._clean.ending.returns:
            own_numbers = [number for number in numbers if call.first_request <= number <= call.after_request]
            if 0 < len(own_numbers) < len(numbers):
                return True
        return False

    @property
    def is_hidden(self) -> bool:
        """Whether a fixture's transaction keeps some of the call's writes out of the data."""
        return not all(map(has_lasted, self._usual_writes))

    @property
    def has_partly_written(self) -> bool:
        """Whether some write has lasted and a usual one has not. A handler may still have undone the first."""
        written = {request.point for request in self._run.lasting_writes(self.step)}
        usual = {request.point for request in self._usual_writes}
        return bool(written) and not usual <= written

    def find_hidden_leftovers(self) -> Leftovers | None:
        """Return what the call would have left without the fixture's transaction.

        None means that the trace cannot tell. A call that did all or nothing gives an empty `Leftovers` instead.
        """
        clean, trace = self._clean, self._run.trace
        usual_hit = clean.trace.request_at(self._hit.point)
        if usual_hit is None or len(trace.hits) > 1:
            return None
        # After an error, the fixture's transaction refuses the writes with which a handler would have cleaned up.
        later_requests = (request for request in trace.requests_after(self._hit) if request.point != self._hit.point)
        if any(request.message.is_write for request in later_requests):
            return None

        # Ids grow with time. So cut the clean run at the hit request, and see which writes are committed by then.
        has_hit_lasted = any(map(has_lasted, trace.attempts(self._fault)))
        last_done_id = usual_hit.message.id if has_hit_lasted else usual_hit.message.id - 1
        done = [write for write in self._usual_writes if self._id_of_commit(write) <= last_done_id]
        undone = [write for write in self._usual_writes if write not in done]
        if not done or not undone:
            return Leftovers()
        # One call of an ORM may make its writes atomic without a savepoint, as Django's delete() does.
        if clean.origin_of(done[0]).callers == clean.origin_of(undone[-1]).callers:
            return None
        return Leftovers(
            f"{describe_request(done[-1])} would last without {describe_request(undone[0])}, "
            "unless the application wraps both in a transaction that this test does not show"
        )

    def _id_of_commit(self, write: Request) -> int:
        """Return the id of the request that would have committed a write. Outside a savepoint, that is its own."""
        return self._clean.hidden_commits.get(write.message.id, write.message.id)


def find_leftovers(since_before: Sequence[Difference], from_complete: Sequence[Difference]) -> Leftovers:
    """Judge the data by how it differs from that before the call, and from that after a complete call."""
    # What differs from both in the same way, such as the time of an earlier step, is no work of this call.
    common = {difference.text for difference in since_before} & {difference.text for difference in from_complete}
    done = [difference.text for difference in since_before if difference.text not in common]
    undone = [difference.text for difference in from_complete if difference.text not in common]
    if not done or not undone:
        return Leftovers()
    return Leftovers(f"compared with before the call, {done[0]}; compared with a complete call, {undone[0]}")
