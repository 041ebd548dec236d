"""The plans for traces that are built by hand."""

import pytest

from tenfold.cluster.faults.rule import Rule
from tenfold.extensions.explorer.explore.evidence import CleanTraces
from tenfold.extensions.explorer.explore.planning.fault_options import LIKELY, THROTTLE
from tenfold.extensions.explorer.explore.planning.planner import Planner
from tenfold.extensions.explorer.explore.planning.rivals import RIVALS_MAX
from tenfold.extensions.explorer.gating import trace as trace_module
from tenfold.extensions.explorer.gating.plan import Action, Point
from tenfold.extensions.explorer.gating.trace import Request, Trace
from tenfold.extensions.explorer.runtime.selection import parse_selection
from tenfold.proto.gen.trace_pb2 import TracedRequest


def candidates(faults, writes, offered=()):
    trace = Trace()
    for actor, keys in writes:
        message = TracedRequest(protocol="postgres", operation="UPDATE", is_write=True, keys=keys, faults=offered)
        trace.actors[actor] = actor
        trace.add_call(Request(actor, message, Point(trace.shape_of(actor, message)), tuple(map(Action.of, offered))))
    return list(Planner(CleanTraces([trace]), parse_selection(faults, (), ())).single_faults())


def planned(*arguments):
    return [candidate.plan[0] for candidate in candidates(*arguments)]


def test_a_conflict_late_in_a_long_run_gets_a_race():
    private = [(actor, [f"{actor}{number}"]) for actor in "ab" for number in range(RIVALS_MAX)]
    races = candidates("race", [*private, ("a", ["shared"]), ("b", ["shared"])])
    assert {(race.plan[0].point.occurrence, race.round) for race in races if not race.is_speculative} == {
        (RIVALS_MAX + 1, 1)
    }


@pytest.mark.parametrize(("keys", "races"), [([], 4), (["x"], 4), (["y"], 0)])
def test_unknown_keys_conflict_with_all_others(keys, races):
    assert sum(not race.is_speculative for race in candidates("race", [("a", ["x"]), ("b", keys)] * 2)) == races


STEPS = {
    "insert in transaction": ("web", "postgres", "INSERT", ["invites"], {"is_write": True, "in_transaction": True}),
    "insert": ("web", "postgres", "INSERT", ["invites"], {"is_write": True}),
    "commit": ("web", "postgres", "COMMIT", [], {"is_write": True}),
    "send": ("web", "redis", "LPUSH", ["jobs"], {"is_write": True}),
    "count": ("web", "redis", "INCR", ["hits"], {"is_write": True}),
    "receive": ("worker", "redis", "BRPOP", ["jobs"], {"is_write": True, "may_block": True}),
    "select": ("worker", "postgres", "SELECT", ["invites"], {}),
}


def suspected_races(*steps):
    """Return the operation and the number of each call whose race comes before all likely faults."""
    trace = Trace()
    for actor, protocol, operation, resources, flags in map(STEPS.get, (*steps, "receive", "select")):
        message = TracedRequest(protocol=protocol, operation=operation, resources=resources, client=protocol, **flags)
        request = Request(actor, message, Point(trace.shape_of(actor, message)), outcome="ok")
        trace.actors[actor] = actor
        trace.add_call(request)
        trace.add_event(request)
    plans = Planner(CleanTraces([trace]), parse_selection("race", (), ())).single_faults()
    points = [plan.plan[0].point for plan in plans if plan.rank < LIKELY and plan.round == 1]
    return [(point.shape.operation, point.occurrence) for point in points]


def test_the_race_at_a_commit_comes_first_if_work_was_queued_before_it():
    correct, wrong = ("insert in transaction", "commit", "send"), ("insert in transaction", "send", "commit")
    assert suspected_races(*correct, *wrong) == [("COMMIT", 2)]
    assert suspected_races(*correct, *correct) == []


def test_the_race_at_a_write_comes_first_if_it_follows_the_message_to_its_reader():
    assert suspected_races("send", "insert") == [("INSERT", 1)]
    assert suspected_races("insert", "send", "insert", "send") == []
    assert suspected_races("insert", "send", "count") == []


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


def test_a_long_run_is_counted_in_full_and_kept_in_part(monkeypatch):
    monkeypatch.setattr(trace_module, "CALLS_MAX", 50)
    monkeypatch.setattr(trace_module, "EVENTS_MAX", 50)
    trace = Trace()
    for number in range(1000):
        message = TracedRequest(protocol="redis", operation="SET", resources=[f"key:{number}"])
        request = Request("command", message, Point(trace.shape_of("command", message)))
        trace.add_call(request)
        trace.add_event(request)
    (calls,) = trace.shapes.values()
    assert (calls.count, len(calls.kept), calls.kept[-1].point.occurrence) == (1000, 50, 1000)
    assert len(trace.events) == 50
