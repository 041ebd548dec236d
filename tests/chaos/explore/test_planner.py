"""The plans for traces that are built by hand."""

import pytest

from tenfold.chaos.explore.planner import RIVALS_MAX, THROTTLE, Planner
from tenfold.chaos.explore.selection import parse_selection
from tenfold.chaos.gating.plan import Action, Point
from tenfold.chaos.gating.trace import Request, Trace
from tenfold.cluster.faults.rule import Rule
from tenfold.proto.gen.trace_pb2 import TracedRequest


def planned(faults, writes, offered=()):
    trace = Trace()
    for actor, keys in writes:
        message = TracedRequest(protocol="postgres", operation="UPDATE", is_write=True, keys=keys, faults=offered)
        trace.actors[actor] = actor
        trace.add_call(Request(actor, message, Point(trace.shape_of(actor, message)), tuple(map(Action.of, offered))))
    return [candidate.plan[0] for candidate in Planner([trace], parse_selection(faults, (), ())).single_faults()]


def test_a_conflict_late_in_a_long_run_gets_a_race():
    private = [(actor, [f"{actor}{number}"]) for actor in "ab" for number in range(RIVALS_MAX)]
    faults = planned("race", [*private, ("a", ["shared"]), ("b", ["shared"])])
    assert {fault.point.occurrence for fault in faults} == {1, RIVALS_MAX + 1}


@pytest.mark.parametrize(("keys", "races"), [([], 4), (["x"], 4), (["y"], 2)])
def test_unknown_keys_conflict_with_all_others(keys, races):
    assert len(planned("race", [("a", ["x"]), ("b", keys)] * 2)) == races


def test_all_retries_are_throttled_if_no_error_is_legal():
    (fault,) = planned("all-retries", [("a", [])], [Rule("throttle", protocol="postgres").to_message()])
    assert (fault.action, fault.fails_retries) == (THROTTLE, True)


@pytest.mark.parametrize(
    ("rule", "by_default", "by_name"),
    [
        (Rule("error", protocol="postgres", code="40001"), True, True),
        (Rule("error", protocol="postgres", code="40001", is_illegal=True), False, False),
        (Rule("throttle", protocol="mongodb"), False, True),
    ],
)
def test_an_offered_fault_is_planned_only_where_it_is_legal(rule, by_default, by_name):
    plans = (planned(faults, [("a", [])], [rule.to_message()]) for faults in (None, rule.kind.value))
    assert [any(fault.action.kind == rule.kind for fault in plan) for plan in plans] == [by_default, by_name]


def test_processes_take_turns_however_many_of_their_shapes_have_no_plan():
    trace = Trace()
    offered = [Rule("lose-reply", protocol="redis").to_message()]
    for actor, operation in [("web", "SET"), ("web", "DEL"), ("worker", "BRPOP"), ("worker", "SET")]:
        message = TracedRequest(
            protocol="redis", operation=operation, is_write=True, resources=["celery??3"], faults=offered
        )
        trace.add_call(Request(actor, message, Point(trace.shape_of(actor, message)), tuple(map(Action.of, offered))))
    candidates = Planner([trace], parse_selection(None, (), ["web", "worker"])).single_faults()
    first = sorted(candidates, key=lambda candidate: candidate.rank)[:4]
    assert [candidate.plan[0].point.shape.process for candidate in first] == ["web", "worker"] * 2
