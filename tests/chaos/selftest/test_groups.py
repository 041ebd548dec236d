"""`chaos run all` runs every workload once, and combines its groups into one verdict."""

from tenfold.chaos.run_command.presets import PRESETS
from tenfold.chaos.selftest.experiment import Options
from tenfold.chaos.selftest.groups import (
    GROUP_SIZE_MAX,
    plan_groups,
)
from tenfold.chaos.selftest.verdict import guarantees_of
from tenfold.chaos.selftest.workloads.registry import load_spec, workloads_with


def test_every_workload_is_in_one_small_group_whose_faults_suit_its_guarantees():
    defaults = PRESETS["all"].defaults
    options = Options(workloads=tuple(defaults["workload"].split(",")), faults=tuple(defaults["faults"].split(",")))
    groups = plan_groups(options).values()
    assert sorted(name for group in groups for name in group.workloads) == sorted(
        {*workloads_with("workload")} - {"connected"}
    )
    for group in groups:
        assert len(group.workloads) <= GROUP_SIZE_MAX and sum(load_spec(name).is_heavy for name in group.workloads) <= 1
        guarantees = guarantees_of(group.workloads)
        assert ("damage" in group.faults) == ("blob-repaired" in guarantees)
        assert ("clock" in group.faults) == ("cache-conforms" not in guarantees)
