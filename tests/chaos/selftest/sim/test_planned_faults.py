"""The traps for planned work meet their moments, and the default faults have them."""

import pytest

from tenfold.chaos.selftest.sim.faults.schedule import PLANNED_KINDS, USUAL_KINDS, kinds_for_seed
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tests.chaos.selftest.sim.seeds import find_bug, run_passing_seed


def test_every_default_mix_with_the_usual_faults_has_the_planned_ones():
    mixes = [set(kinds_for_seed(seed)) for seed in range(50)]
    assert all(kinds >= set(PLANNED_KINDS) for kinds in mixes if kinds >= set(USUAL_KINDS))


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "text"),
    [
        ("at-transfer", "transfers a leadership"),
        ("at-install", "installs a snapshot"),
        ("at-step", "changes its members"),
    ],
)
def test_a_trap_attacks_at_its_moment(kind, text):
    joins = [Fault(1.5, "join", 0.0, (0.5, 0.5, 0.5))] if kind == "at-step" else []
    traps = [Fault(at_s, kind, 1.5, (at_s / 10, 0.5, 0.5)) for at_s in (1.0, 5.0)]
    seeds_with_short_logs = (13, 4, 22, 31)
    runs = (run_passing_seed(seed, 8.0, *sorted([*joins, *traps]), nodes=3, shards=2) for seed in seeds_with_short_logs)
    assert any(text in (event.note or "") for run, _ in runs for event in run.workload.history().faults)


@pytest.mark.long
def test_a_lease_that_survives_a_transfer_is_found():
    find_bug("raft-lease-survives-transfer", 8.0, range(1, 9), faults="at-transfer", because="two leases")
