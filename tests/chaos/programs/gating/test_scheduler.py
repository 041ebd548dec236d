"""When the scheduler takes a program to be done."""

from types import SimpleNamespace

from tenfold.chaos.programs.gating import events
from tenfold.chaos.programs.gating.pacing import Pacing
from tenfold.chaos.programs.gating.plan import Action, PlannedFault, Point
from tenfold.chaos.programs.gating.scheduler import Scheduler
from tenfold.chaos.programs.gating.trace import Trace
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
