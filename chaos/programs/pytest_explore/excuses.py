"""The rules by which a failed test is no finding. Nothing here does I/O.

A test expects its calls to succeed, so it fails whenever the code under test honestly reports an injected failure.
Each rule recognises one such case by what was observed, and returns its evidence, or "" if it does not apply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property

from tenfold.chaos.base.report.markup import shorten
from tenfold.chaos.programs.explore.excuses import Excuse
from tenfold.chaos.programs.explore.vocabulary import is_commit
from tenfold.chaos.programs.gating.plan import HOLDS, PlannedFault
from tenfold.chaos.programs.gating.trace import Request, Status
from tenfold.chaos.programs.in_process.pytest_plugin.messages import (
    ClientError,
    Ending,
    Failed,
    Layer,
    Origin,
    Raised,
    Return,
    Value,
)
from tenfold.chaos.programs.pytest_explore.recording import Recording, has_lasted
from tenfold.cluster.faults.kinds import Kind
from tenfold.node.faults.hook import INJECTED

COUNTING_WRITES = ("DEL", "UNLINK", "HDEL", "HSET", "SADD", "SREM", "ZADD", "ZREM", "XACK", "XDEL")
"""Redis commands that are safe to repeat, but then report that they have changed nothing."""
IN_ABORTED_TRANSACTION = "25P02"
"""After an error, Postgres gives this answer to every statement of the transaction without running it."""
QUOTE_CHARACTERS_MAX = 160


@dataclass(frozen=True)
class Disturbance:
    """One fault of a run in which the test has failed. `clean` is a rerun without faults."""

    run: Recording
    clean: Recording
    fault: PlannedFault
    raised: Raised

    @property
    def hit(self) -> Request:
        return self.run.trace.hits[self.fault]

    @property
    def origin(self) -> Origin:
        return self.run.origin_of(self.hit)

    @property
    def has_failed(self) -> bool:
        return self.run.has_failed_for_good(self.fault)

    @cached_property
    def later_requests(self) -> list[Request]:
        """The requests that the same statement of the test sent after the disturbed one."""
        later = self.run.trace.requests_after(self.hit)
        return [request for request in later if self.run.origin_of(request).step == self.origin.step]

    @cached_property
    def is_retry_answered(self) -> bool:
        """Whether the call tried again, and the service itself answered. What it did next is due to that answer."""
        if self.hit.message.may_block and self.fault.action.hides_success and self.origin.callers:
            # The trace takes the retry of a poll for the next poll, and omits it if it is empty.
            origin, others = self.origin, self.run.origins.values()
            return any(
                other.number > origin.number and (other.step, other.callers) == (origin.step, origin.callers)
                for other in others
            )
        if not is_commit(self.hit):
            last = self.run.trace.attempts(self.fault)[-1]
            is_same_call = self.run.origin_of(last).step == self.origin.step
            return last.fault is None and is_same_call and last.outcome != IN_ABORTED_TRANSACTION
        # All commits look alike, so a repeated transaction is known by its writes.
        earlier = self.run.trace.requests_before(self.hit)
        written = {
            write.point.shape
            for write in earlier
            if write.has_changed_data and not is_commit(write) and self.run.origin_of(write).step == self.origin.step
        }
        return any(later.point.shape in written and later.is_refused for later in self.later_requests)

    @cached_property
    def injected_errors(self) -> list[ClientError]:
        """The errors with which the client library ended the disturbed call."""
        return list(filter(self._is_injected, self.run.ending.client_errors))

    def _is_injected(self, error: ClientError) -> bool:
        origin = self.origin
        if error.after_request < origin.number or self.fault.action.kind in HOLDS:
            return False
        if self.hit.status is Status.ERROR and INJECTED in error.text:
            return True  # The mark tells it from the errors of concurrent calls of the same line.
        if self.has_failed and error.step == origin.step:  # A client may read a reply at another line than it sends.
            return True
        if not origin.callers or error.site != origin.callers[0]:
            return False
        later_calls = (self.run.origin_of(later) for later in self.run.trace.requests if later.attempt == 1)
        return self.has_failed or not any(
            later.callers[:1] == origin.callers[:1] and origin.number < later.number <= error.after_request
            for later in later_calls
        )

    @property
    def injected_cause(self) -> str:
        """The injected error, if it failed the test or is among the causes of the exception that did."""
        causes = self.raised.client_errors
        if self.is_retry_answered and self.fault.action.hides_success and self.hit.has_changed_data:
            # A retry within an `except` block makes the first error the context of whatever is raised after it.
            causes = causes[:1] if self.raised.how is Failed.CLIENT else ()
        return next((error.text for error in self.injected_errors if error.text in causes), "")

    @property
    def returns(self) -> list[Return]:
        """The tests' calls that were running at the fault and have returned since."""
        return [
            call for call in self.run.ending.returns if call.first_request <= self.origin.number <= call.after_request
        ]

    def unusual_returns(self, *values: Value) -> Iterator[Return]:
        """Yield those that returned one of `values`, unless they do that without faults too."""
        usual = {(call.function, call.step, call.value) for call in self.clean.ending.returns}
        for call in self.returns:
            if call.value in values and (call.function, call.step, call.value) not in usual:
                yield call

    def why_no_damage_was_seen(self, after_request: int) -> str:
        """Say why the test cannot have failed over damaged data after it had learned of the failure, or return ""."""
        if not self.raised.step:  # The requests of a teardown are not recorded.
            return ""
        if self.raised.after_request <= after_request:
            return "the test sent no request afterwards"
        if self.fault.action.hides_success and self.hit.message.protocol == "postgres":
            return ""  # A SELECT may have called a function that writes.
        steps = range(self.origin.step, self.raised.step + 1)
        if not any(self.run.lasting_writes(step) for step in steps):
            return "nothing was written from that statement on"
        return ""


def injected_error(case: Disturbance) -> str:
    """The exception that failed the test is the injected error, or was caused by it."""
    if not case.injected_cause:
        return ""
    evidence = f"the test failed with or because of {_quote(case.injected_cause)}, which the disturbed call raised"
    if case.raised.how is not Failed.CHECK:
        return evidence
    # The test may be handling the error and checking the data.
    return evidence if case.why_no_damage_was_seen(_first_seen(case.injected_errors)) else ""


def thread_ended(case: Disturbance) -> str:
    """The injected error ended a thread or a greenlet, which has no caller to report it to."""
    error = next((error for error in case.injected_errors if error.has_ended_thread), None)
    return f"{_quote(error.text)}, which the disturbed call raised, ended a thread" if error else ""


def process_ended(case: Disturbance) -> str:
    """The injected error ended a forked process, which has no caller to report it to."""
    error = case.run.ending.child_error
    has_given_up = case.has_failed and not case.is_retry_answered and not case.clean.ending.child_error
    if not error or not case.origin.is_from_child or not (has_given_up or INJECTED in error):
        return ""
    return f"the disturbed request of a child process failed, and {_quote(error)} ended such a process"


def call_raised(case: Disturbance) -> str:
    """The disturbed call met a failure that no retry overcame, and ended with an exception."""
    raised = case.raised
    if raised.step != case.origin.step or any(call.is_application for call in case.returns):
        return ""
    failure = _failure_met(case)
    return failure and f"the call of line {raised.test_line} {failure}, and raised {_quote(raised.message)}"


def _failure_met(case: Disturbance) -> str:
    """Return the failure that the call's exception may report. A stale read or a short page shows the caller none."""
    how, kind = case.raised.how, case.fault.action.kind
    if how is Failed.CHECK or case.is_retry_answered:
        return ""
    if case.injected_errors:
        return f"caught {_quote(case.injected_errors[0].text)}"
    if how is Failed.CRASH:
        return ""
    if case.has_failed or kind == Kind.PARTIAL:
        return "got a reply that reports a failure"
    if kind in HOLDS and how is Failed.CLIENT:
        return "got an error from its client after the hold"
    rivals = case.run.trace.requests_overtaking(case.hit)
    is_refused = any(request.is_refused for request in (*rivals, case.hit, *case.later_requests))
    return "had a write refused in the race" if kind in HOLDS and is_refused else ""


def caught_by_test(case: Disturbance) -> str:
    """The injected error came to the test function, which caught it and then found another error than it expected."""
    if case.raised.step == case.origin.step and case.raised.how is not Failed.CHECK:
        return ""  # The exception only passed through the test.
    caught = [error for error in case.injected_errors if error.has_reached_test]
    reason = case.why_no_damage_was_seen(_first_seen(caught)) if caught else ""
    return f"the test caught {_quote(caught[0].text)}, which the disturbed call raised, and {reason}" if reason else ""


def error_response(case: Disturbance) -> str:
    """The disturbed call failed, and the test got an HTTP response with an error status, or a failed process."""
    for call in case.unusual_returns(Value.ERROR_RESPONSE):
        if case.has_failed and (reason := case.why_no_damage_was_seen(call.after_request)):
            return f"the disturbed request failed, {call.function} returned {call.detail}, and {reason}"
    return ""


def error_returned(case: Disturbance) -> str:
    """The call returned the injected error to the test, as an object or with its whole message."""
    for call in case.unusual_returns(Value.ERROR):
        is_injected = any(error.text == call.detail for error in case.injected_errors)
        if is_injected and (reason := case.why_no_damage_was_seen(call.after_request)):
            return f"{call.function} returned {_quote(call.detail)}, which the disturbed call raised, and {reason}"
    return ""


def refusal_returned(case: Disturbance) -> str:
    """A write failed without taking effect, and the call said so by returning False or nothing."""
    if (
        not case.hit.message.is_write
        or not case.has_failed
        or any(map(has_lasted, case.run.trace.attempts(case.fault)))
    ):
        return ""
    for call in case.unusual_returns(Value.FALSE, Value.EMPTY):
        if reason := case.why_no_damage_was_seen(call.after_request):
            return f"the write failed without effect, {call.function} returned {call.value.value}, and {reason}"
    return ""


def count_passed_on(case: Disturbance) -> str:
    """A repeated DEL, SADD or the like counted nothing, and no code acted on that count before the test saw it."""
    attempts = case.run.trace.attempts(case.fault)
    is_repeated = case.fault.action.hides_success and len(attempts) > 1 and not case.has_failed
    if not is_repeated or case.hit.message.operation not in COUNTING_WRITES or case.raised.how is not Failed.CHECK:
        return ""
    origin = case.origin
    if case.raised.after_request > case.run.origin_of(attempts[-1]).number or not origin.callers:
        return ""
    if origin.layer is Layer.TEST:
        is_passed_on = case.raised.step == origin.step
    else:
        is_passed_on = set(origin.callers) <= set(case.run.ending.counts)
    operation = case.hit.message.operation
    return f"the {operation} was repeated, and its count was returned straight to the test" if is_passed_on else ""


def session_broken(case: Disturbance) -> str:
    """The fault closed a Postgres session or aborted a transaction, and the client refused to go on with it."""
    message = case.hit.message
    has_session = message.protocol == "postgres" or message.in_transaction
    if case.raised.how is not Failed.CLIENT or not case.has_failed or not has_session:
        return ""
    later_calls = (later for later in case.run.trace.requests_after(case.hit) if later.fault is None)
    if any(later.status is Status.OK or not later.message.in_transaction for later in later_calls):
        return ""
    return f"no request succeeded after the disturbed one, and the client raised {_quote(case.raised.message)}"


def own_transaction_lost(case: Disturbance) -> str:
    """The fault closed the connection of the test's own transaction, and so deleted the data of its fixtures."""
    clean_hit = case.clean.trace.request_at(case.fault.point)
    if case.hit.status is not Status.DROPPED or clean_hit is None or clean_hit.message.id not in case.clean.enclosed:
        return ""
    return "the connection was closed in a transaction that a fixture had begun and that is never committed"


def teardown_failed(case: Disturbance) -> str:
    """The test itself passed, and then a client raised an error in a fixture's teardown."""
    if case.raised.how is not Failed.CLIENT or case.raised.step or not case.has_failed:
        return ""
    return f"the test's body passed, and a teardown raised {_quote(case.raised.message)}"


RULES: tuple[Callable[[Disturbance], str], ...] = (
    injected_error,
    thread_ended,
    process_ended,
    call_raised,
    caught_by_test,
    error_response,
    error_returned,
    refusal_returned,
    count_passed_on,
    session_broken,
    own_transaction_lost,
    teardown_failed,
)


def find_excuse(run: Recording, clean: Recording) -> Excuse | None:
    """Return the first rule that excuses a failed or skipped test."""
    raised, subject = run.ending.raised, describe_ending(run.ending)
    if raised is None:
        return Excuse("skipped", subject, "the test skipped itself, or failed as it is marked to")
    if _is_uncontested_hold(run) and raised.how is not Failed.TIMEOUT:
        return Excuse("uncontested-hold", subject, "no request of the code under test passed the held one")
    for fault in reversed(run.trace.hits):
        case = Disturbance(run, clean, fault, raised)
        for rule in RULES if raised.how is not Failed.TIMEOUT else (thread_ended, process_ended):
            if evidence := rule(case):
                return Excuse(rule.__name__.replace("_", "-"), subject, evidence)
    return None


def describe_ending(ending: Ending) -> str:
    return f"the test fails ({_quote(ending.raised.message)})" if ending.raised else "the test is skipped"


def is_only_held(run: Recording) -> bool:
    return bool(run.trace.hits) and all(fault.action.kind in HOLDS for fault in run.trace.hits)


def _is_uncontested_hold(run: Recording) -> bool:
    """Return whether all faults are holds during which nothing happened, apart from the test's own checks."""
    overtaking = (other for held in run.trace.hits.values() for other in run.trace.requests_overtaking(held))
    return is_only_held(run) and all(
        run.origin_of(other).layer is Layer.TEST and not other.message.is_write for other in overtaking
    )


def _first_seen(errors: list[ClientError]) -> int:
    """Return when the test first had one of these errors, or else when it left the client."""
    reached = [error.after_request for error in errors if error.has_reached_test]
    return min(reached or [error.after_request for error in errors])


def _quote(text: str) -> str:
    return f'"{shorten(text, QUOTE_CHARACTERS_MAX)}"'
