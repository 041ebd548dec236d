"""When the scheduler takes a program to be done, and when it ends a hold."""

from types import SimpleNamespace

import pytest

from tenfold.extensions.explorer.gating import events
from tenfold.extensions.explorer.gating.pacing import Pacing
from tenfold.extensions.explorer.gating.plan import Action, PlannedFault, Point
from tenfold.extensions.explorer.gating.scheduler import Scheduler
from tenfold.extensions.explorer.gating.trace import Trace
from tenfold.proto.gen.fault_pb2 import FaultRule
from tenfold.proto.gen.trace_pb2 import TracedReply, TracedRequest

WORKER = events.Sender(0, "worker", "worker")


def long_poll(number):
    faults = [FaultRule(kind="error")]
    return TracedRequest(
        id=number, protocol="redis", operation="BLMOVE", resources=["jobs"], may_block=True, faults=faults
    )


def test_a_long_poll_that_is_retried_after_a_back_off_does_not_end_the_run_before_its_answer():
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    fault = PlannedFault(Point(Trace().shape_of("worker", long_poll(1))), Action("error"))
    scheduler = Scheduler((fault,), Pacing(quiet_s=0.5), clock)
    scheduler.step(events.Arrived(0, long_poll(1), WORKER))
    scheduler.step(events.Replied(0, TracedReply(id=1, outcome="error", fault="error")))
    scheduler.step(events.Settling())
    assert scheduler.trace.hits

    clock.now_s = 1.2
    assert not scheduler.is_quiet, "the worker may be sleeping before its retry"
    scheduler.step(events.Arrived(0, long_poll(2), WORKER))
    assert not scheduler.is_quiet, "the retry may be about to get a job"
    clock.now_s = 2.0
    assert scheduler.is_quiet


@pytest.mark.parametrize(
    ("protocol", "computing_s", "is_still_held"), [("postgres", 6, True), ("postgres", 14, False), ("redis", 4, False)]
)
def test_a_hold_outlasts_a_worker_that_imports_its_job_if_the_client_can_wait(protocol, computing_s, is_still_held):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s)
    write = TracedRequest(id=2, protocol=protocol, operation="COMMIT", resources=["exams"], keys=["1"], is_write=True)
    fault = PlannedFault(Point(Trace().shape_of("web", write)), Action("race"))
    scheduler = Scheduler((fault,), Pacing(), clock)
    scheduler.step(events.Arrived(0, long_poll(1), WORKER))
    scheduler.step(events.Arrived(0, write, events.Sender(1, "web", "web")))
    scheduler.step(events.Replied(0, TracedReply(id=1, outcome="ok")))
    while clock.now_s < computing_s:
        clock.now_s += 0.1
        scheduler.step(events.Tick(is_busy=True))
    assert scheduler.has_fault_under_way == is_still_held
