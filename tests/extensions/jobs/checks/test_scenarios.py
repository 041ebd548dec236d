"""The workload `jobs` runs the cache's scenarios, except those of the native client."""

from tenfold.chaos.selftest.service import scenarios_by_workload, scenarios_of


def test_a_scenario_that_names_its_workloads_runs_only_beside_those():
    native = {scenario.name for scenario in set(scenarios_of(["redis"])) - set(scenarios_of(["jobs"]))}
    assert native == {"cache-retry-safe"}
    assert {scenario.name for scenario in scenarios_by_workload(["jobs", "redis"])["redis"]} == native
