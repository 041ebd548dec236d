"""The faults that lose the target of a move, hide a promotion, and leave a minority down after a restart."""

import pytest

from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.sim.faults.schedule import draw_schedule, kinds_for_seed
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.run import Options, Run
from tests.chaos.selftest.sim.seeds import describe, run_passing_seed

SMALL = {"nodes": 3, "shards": 1, "clients": 1, "rate_per_s": 5}


def test_every_default_seed_loses_a_target_early_and_restarts_without_a_minority():
    for seed in range(45):
        faults = draw_schedule(seed, 30.0, kinds_for_seed(seed))
        assert any(fault.kind == "lose-target" and fault.at_s <= 5 for fault in faults)
        assert any(fault.kind == "restart-majority" for fault in faults)


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "duration_s", "note", "bug", "reason"),
    [
        ("lose-target", 4.0, "is gone for good", "moves-wait-for-dead-targets", "is still moving"),
        ("hide-promotion", 20.0, "has not heard that it votes", "learners-ignore-candidates", "shard"),
    ],
)
def test_the_cluster_must_overcome_an_attack_on_a_move(kind, duration_s, note, bug, reason):
    fault = Fault(1.0, kind, 0.0, (0.5, 0.5, 0.5))
    run, _ = run_passing_seed(1, duration_s, fault, **SMALL)
    assert any(note in (event.note or "") for event in run.workload.history().faults)
    with inject_bug(CATALOGUE[bug]):
        result = Run(Options(1, duration_s, schedule=(fault,), **SMALL)).execute()
    assert result.verdict in ("violation", "never-converged") and reason in result.reasons[0], describe(result)


@pytest.mark.long
def test_a_majority_serves_while_the_other_node_has_not_returned():
    fault = Fault(1.0, "restart-majority", 9.0, (0.5, 0.5, 0.5))
    run, _ = run_passing_seed(1, 8.0, fault, kinds=("restart-majority",), **SMALL)
    history = run.workload.history()
    (kill,) = (event for event in history.faults if event.f == "restart-majority")
    assert kill.note.count("for 0.3 s") == 2 and kill.note.count("for 9.3 s") == 1
    assert any(op.type == "ok" and 0 < op.invoked_ns - kill.time < 6e9 for op in history.operations)
