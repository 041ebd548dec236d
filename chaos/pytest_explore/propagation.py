"""Tell a test that found damage from one in which the injected error merely reached the caller."""

from __future__ import annotations

import re
from collections.abc import Callable

from tenfold.chaos.gating.plan import HOLDS
from tenfold.chaos.gating.trace import Request, Trace
from tenfold.chaos.pytest_explore.messages import Ending, Layer, Origin, Raised

ERROR_STATUS = re.compile(r"\b(?:50[0234]|429)\b.*\b[234]\d\d\b|\b[234]\d\d\b.*\b(?:50[0234]|429)\b")
FALSE_RESULT = re.compile(r"assert (?:False|0)(?: is True| == True)?|(?:False|0) is not true")
COUNTING_WRITES = ("DEL", "UNLINK", "HDEL", "HSET", "SADD", "SREM", "ZADD", "ZREM", "XACK", "XDEL")
"""Redis commands that are safe to repeat, but then report that they have changed nothing."""


def has_failed_openly(ending: Ending, trace: Trace, origin_of: Callable[[Request], Origin]) -> bool:
    """Return whether a failed run is no finding, by the rules in docs/explore-tests.md."""
    raised = ending.raised
    if raised is None or ending.thread_errors:
        return True
    if raised.is_timeout:
        return False
    if _was_only_slow(trace, origin_of):
        return True
    if raised.has_caught_client_error and _ends_with_injected_error(trace):
        return True
    if raised.is_assertion:
        is_error_status = _has_failed_call(trace) and _compares_status(raised)
        return raised.has_client_error or is_error_status or _asserts_on_reply(raised, trace)
    fault_lines = [origin_of(request).test_line for request in trace.hits.values()]
    if not all(fault_lines):
        return raised.has_client_error or not raised.is_from_test
    if not raised.test_lines or not raised.test_lines.isdisjoint(fault_lines):
        return True
    # The disturbed statement has returned. A later one may still fail only because the connection is gone.
    return raised.has_client_error and not _has_later_call(trace)


def _was_only_slow(trace: Trace, origin_of: Callable[[Request], Origin]) -> bool:
    """Return whether all faults are holds during which nothing happened, apart from the test's own checks."""
    if any(fault.action.kind not in HOLDS for fault in trace.hits):
        return False
    overtaking = (other for held in trace.hits.values() for other in trace.requests_overtaking(held))
    return all(origin_of(other).layer is Layer.TEST and not other.message.is_write for other in overtaking)


def _asserts_on_reply(raised: Raised, trace: Trace) -> bool:
    """Return whether the last call was a disturbed write, and the test objects only to its truthful result."""
    fault, first = list(trace.hits.items())[-1]
    if fault.action.kind in HOLDS or not first.message.is_write or _has_later_call(trace):
        return False
    last = trace.retries.get(fault, [first])[-1]
    if _has_failed(last):
        return FALSE_RESULT.fullmatch(raised.message) is not None
    counts = re.fullmatch(r"(?:assert )?(\d+) [=!]= (\d+)", raised.message)
    is_counting = first.message.operation in COUNTING_WRITES
    return is_counting and counts is not None and set(counts.groups()) == {first.result, last.result}


def _ends_with_injected_error(trace: Trace) -> bool:
    """Return whether a fault failed the last attempt of the last call, so that the test has read no data since."""
    last_attempts = [trace.retries.get(fault, [request])[-1] for fault, request in trace.hits.items()]
    is_injected = any(
        last.fault and last.fault.action.kind not in HOLDS and _has_failed(last) for last in last_attempts
    )
    return is_injected and not _has_later_call(trace)


def _has_failed_call(trace: Trace) -> bool:
    """Return whether the last attempt of a disturbed call failed, so that the client library raised an error."""
    last_attempts = [trace.retries.get(fault, [request])[-1] for fault, request in trace.hits.items()]
    return any(map(_has_failed, last_attempts))


def _has_failed(request: Request) -> bool:
    return request.outcome != "ok" or (request.fault is not None and request.fault.action.hides_success)


def _has_later_call(trace: Trace) -> bool:
    """Return whether the program made another call, outside a transaction that the fault has aborted."""
    return any(
        later.attempt == 1 and later.fault is None and (later.outcome == "ok" or not later.message.in_transaction)
        for fault, request in trace.hits.items()
        if fault.action.kind not in HOLDS
        for later in trace.requests_after(request)
    )


def _compares_status(raised: Raised) -> bool:
    """Return whether an assertion failed on a server's error status or on an exit code."""
    if re.search(r"returncode|exit_?code", raised.context):
        return True
    return bool(re.search(r"(?i)status|response", raised.context) and ERROR_STATUS.search(raised.message))
