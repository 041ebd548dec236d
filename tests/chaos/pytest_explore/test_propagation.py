"""Which failures of a test are findings."""

import pytest

from tenfold.chaos.gating.plan import Action, PlannedFault, Point, Shape
from tenfold.chaos.gating.trace import Incident, IncidentKind, Request, Trace
from tenfold.chaos.pytest_explore.messages import Ending, Layer, Origin, Raised
from tenfold.chaos.pytest_explore.propagation import has_failed_openly
from tenfold.proto.gen.trace_pb2 import TracedRequest

POINT = Point(Shape("test"))
ASSERTION = Raised("assert 0", is_assertion=True)
LATER_ERROR = Raised("NoSuchKey", has_client_error=True, test_lines=frozenset({2}))
STATUS = Raised("assert 500 == 200", "assert reply.status_code == 200", is_assertion=True)


def is_finding(kind, raised, other=None, operation="GET", retry_result=None):
    """Judge a run with a fault during line 1 of its test. `other` is the layer that sent a second request."""
    fault = PlannedFault(POINT, Action(kind))
    message = TracedRequest(operation=operation, is_write=operation != "GET")
    hit = Request("test", message, POINT, outcome="ok", result="1", fault=fault)
    others = [Request("test", TracedRequest(), POINT, outcome="ok")] if other else []
    trace = Trace()
    trace.hits[fault] = hit
    if retry_result:
        trace.retries[fault] = [Request("test", message, POINT, attempt=2, outcome="ok", result=retry_result)]
    trace.events = (
        [Incident("test", IncidentKind.HOLD, "stalls", hit), *others, hit] if kind == "stall" else [hit, *others]
    )
    origins = {hit: Origin(test_line=1)} | dict.fromkeys(others, Origin(other))
    return not has_failed_openly(Ending(raised), trace, origins.get)


@pytest.mark.parametrize("other", [None, Layer.TEST])
def test_a_hold_that_no_rival_uses_is_no_finding(other):
    assert not is_finding("stall", ASSERTION, other)


def test_a_hold_that_the_application_overtakes_is_a_finding():
    assert is_finding("stall", ASSERTION, Layer.APPLICATION)


def test_a_later_error_is_a_finding_unless_the_connection_is_gone():
    assert is_finding("lose-reply", LATER_ERROR, Layer.TEST)
    assert not is_finding("lose-reply", LATER_ERROR)


def test_only_the_status_of_a_failed_call_is_an_open_failure():
    assert not is_finding("lose-reply", STATUS)
    assert is_finding("short-page", STATUS)
    assert is_finding("lose-reply", Raised(STATUS.message, "assert balance == 200", is_assertion=True))


def test_a_failed_write_may_return_false_and_a_repeated_delete_may_count_nothing():
    assert not is_finding("lose-reply", ASSERTION, operation="SET")
    assert not is_finding("lose-reply", Raised("0 != 1", is_assertion=True), operation="DEL", retry_result="0")


def test_a_swallowed_error_a_refused_lock_and_a_double_count_are_findings():
    assert is_finding("lose-reply", ASSERTION, operation="GET")
    assert is_finding("lose-reply", ASSERTION, Layer.TEST, operation="SET")
    assert is_finding("lose-reply", ASSERTION, operation="SET", retry_result="nil")
    assert is_finding("lose-reply", Raised("2 != 1", is_assertion=True), operation="INCR", retry_result="2")
