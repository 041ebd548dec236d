"""The order in which the tests of a suite try their plans."""

from tenfold.extensions.explorer.gating.plan import Action, PlannedFault, Point, Shape
from tenfold.extensions.explorer.gating.trace import Request
from tenfold.extensions.explorer.in_process.pytest_plugin.messages import Origin, Site
from tenfold.extensions.explorer.pytest_explore.roles import Role
from tenfold.extensions.explorer.pytest_explore.sharing import TESTS_PER_FAULT_MAX, Ledger, Prospect, keys_of
from tenfold.proto.gen.trace_pb2 import TracedRequest

BEST = Prospect(Role.IS_CALLED, is_write=True, rank=0)
WORST = Prospect(Role.IS_CALLED, is_write=True, rank=20)


def keys(line, kind="lose-reply", caller=0, test="test_a"):
    site = Site("app.py", line, "save")
    point = Point(Shape("test", "redis", "SET"))
    origin = Origin(site=site, callers=(site, Site("views.py", caller, "post")))
    return keys_of((PlannedFault(point, Action(kind)),), Request("test", TracedRequest(), point), origin, site, test)


def test_the_worst_plan_of_a_new_write_precedes_the_best_of_a_disturbed_one(tmp_path):
    ledger = Ledger(tmp_path)
    ledger.record(keys(1), has_hit=True, is_conclusive=True, is_finding=False)
    assert ledger.priority(keys(2, "throttle"), WORST) < ledger.priority(keys(1, "error"), BEST)
    assert ledger.priority(keys(1, "error"), BEST) < ledger.priority(keys(1, caller=7), BEST)


def test_a_plan_that_can_only_repeat_a_finding_comes_last(tmp_path):
    ledger = Ledger(tmp_path)
    ledger.record(keys(1), has_hit=True, is_conclusive=True, is_finding=True)
    assert ledger.priority(keys(1, "throttle"), WORST) < ledger.priority(keys(1, caller=7), BEST)
    assert keys(1).defect == keys(1, "cut-reply", caller=7).defect != keys(2).defect


def test_workers_share_what_is_settled_and_retry_the_rest_in_a_few_tests(tmp_path):
    ledger, other_worker = Ledger(tmp_path), Ledger(tmp_path)
    ledger.record(keys(1), has_hit=True, is_conclusive=True, is_finding=False)
    for _ in range(TESTS_PER_FAULT_MAX):
        other_worker.refresh()
        assert not other_worker.is_covered(keys(2))
        ledger.record(keys(2), has_hit=True, is_conclusive=False, is_finding=False)
    other_worker.refresh()
    assert other_worker.is_covered(keys(1, test="test_b")) and other_worker.is_covered(keys(2))
    assert not other_worker.is_covered(keys(1, caller=7))
    assert keys(1, "race").call != keys(1, "race", test="test_b").call
