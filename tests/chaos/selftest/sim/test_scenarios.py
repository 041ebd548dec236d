"""Scenarios on the simulated stage: their guarantees hold, a seed repeats, and a failure shrinks and replays."""

from contextlib import nullcontext
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace

from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.scenarios.trial import Trial
from tenfold.chaos.selftest.service import CORE_SERVICES, scenarios_of, transparency_of
from tenfold.chaos.selftest.services.cache import probes as cache_probes
from tenfold.chaos.selftest.sim import case as cases
from tenfold.chaos.selftest.sim.faults.staged import failovers_for
from tenfold.chaos.selftest.sim.faults.target import SimulatedTarget
from tenfold.chaos.selftest.sim.oracles.monitor import Oracles
from tenfold.chaos.selftest.sim.run import Further, Options, Run, run_seed
from tenfold.chaos.selftest.verdict import guarantees_of
from tenfold.cluster.faults.handles import Handle
from tests.chaos.selftest.sim.seeds import describe

SMALL = "--duration", "5s", "--nodes", "3", "--shards", "1", "--clients", "2"
SEEDS_MAX = 5
"""`cache-applied-once` needs a command in flight when the leader fails, which about one seed in five lacks."""


def scenarios(service, **options):
    staged = {"scenarios": Further.ONLY, "failovers": ("kill", "pause", "slow-syncs", "transfer"), **options}
    return Options(1, 3.0, 3, 2, schedule=(), workload=service, **staged)


def unexercised_scenarios(service, run=run_seed):
    """Run seeds until each scenario has held in one, and return those that never have. No seed may fail."""
    names = {row.name for row in scenarios_of([service])}
    for seed in range(1, SEEDS_MAX + 1):
        result = run(replace(scenarios(service), seed=seed))
        assert result.verdict == "ok", describe(result)
        names -= {row.name for row in result.guarantees if row.result == "held"}
        if not names:
            break
    return names


@pytest.mark.long
@pytest.mark.parametrize("service", CORE_SERVICES)
def test_staged_failovers_exercise_every_scenario(service):
    assert unexercised_scenarios(service) == set()


@pytest.mark.extended
@pytest.mark.parametrize(("last_seed_missed", "expected"), [(1, set()), (SEEDS_MAX, {"cache-applied-once"})])
def test_a_scenario_may_miss_its_occasion_in_one_seed_but_not_in_all(monkeypatch, last_seed_missed, expected):
    was_repeated = cache_probes.was_repeated

    def run_with_misses(options):
        is_missed = options.seed <= last_seed_missed
        monkeypatch.setattr(cache_probes, "was_repeated", lambda *times: not is_missed and was_repeated(*times))
        return run_seed(options)

    assert unexercised_scenarios("cache", run_with_misses) == expected


@pytest.mark.long
def test_a_probe_without_its_fault_is_not_exercised():
    result = run_seed(scenarios("kv", failovers=("kill",), guarantee="kv-stale-age"))
    assert result.verdict == "ok", describe(result)
    row = result.guarantees[0]
    assert (row.name, row.result) == ("kv-stale-age", "not-exercised") and "--faults pause" in row.evidence


@pytest.mark.long
@pytest.mark.parametrize("name", ["queue-durable", "stream-durable", "blob-durable", "blob-linearizable"])
def test_a_probe_finds_a_bug_of_raft_from_outside_the_nodes(name, monkeypatch):
    """The oracles inside the nodes would end the run before the probe. Real nodes have none."""
    monkeypatch.setattr(Oracles, "report_violation", lambda *_: None)
    service = name.partition("-")[0]
    guarantee = guarantees_of([service])[name]
    with inject_bug(CATALOGUE[guarantee.bug]):
        result = run_seed(scenarios(service, failovers=(guarantee.faults,), guarantee=name))
    assert (result.verdict, result.failed_guarantee) == ("violation", name), describe(result)


def stage_moment(name, moment, bug=""):
    """Return the result of a guarantee's probes in one moment, without the oracles inside the nodes."""
    options = replace(scenarios(name.partition("-")[0], failovers=(moment,), guarantee=name), duration_s=0.1)
    with patch.object(Oracles, "report_violation"), inject_bug(CATALOGUE[bug]) if bug else nullcontext():
        run = Run(options)
        result = run.execute()
    return result, [event.type for event in run.workload.history().probes if (event.f, event.key) == (name, moment)]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "moment", "bug", "reason"),
    [
        *((f"{name}-durable", "slow-syncs", "log-acknowledged-before-sync", "400 ms") for name in CORE_SERVICES),
        ("blob-durable", "slow-syncs", "commits-do-not-wait", "the upload of the file"),
        ("kv-lease-reads", "transfer", "raft-lease-survives-transfer", "had transferred its leadership"),
    ],
)
def test_the_probe_of_a_moment_passes_at_once_and_finds_its_bug(name, moment, bug, reason):
    result, trials = stage_moment(name, moment)
    assert (result.verdict, trials) == ("ok", ["ok"]), describe(result)
    result, trials = stage_moment(name, moment, bug)
    assert (result.failed_guarantee, trials) == (name, ["fail"]) and reason in result.reasons[0], describe(result)


@pytest.mark.long
def test_an_early_acknowledgement_is_found_if_other_writes_keep_the_followers_busy(monkeypatch):
    async def occupy_followers(trial):
        await wait_for_fault(trial)
        await trial.unrecorded_client.kv.put(trial.new_name(), "first")

    wait_for_fault = Trial.wait_for_fault
    monkeypatch.setattr(Trial, "wait_for_fault", occupy_followers)
    _, trials = stage_moment("kv-durable", "slow-syncs", "log-acknowledged-before-sync")
    assert trials == ["fail"]


@pytest.mark.long
def test_slow_syncs_alone_do_not_show_that_a_write_survives_a_failover():
    result, _ = stage_moment("kv-durable", "slow-syncs")
    assert result.guarantees[0].result == "not-exercised"
    row = run_seed(scenarios("kv", guarantee="kv-durable")).guarantees[0]
    assert row.result == "held" and row.evidence.endswith("; writes waited for a majority's slow syncs")


@pytest.mark.long
def test_no_write_is_timed_if_a_node_has_not_confirmed_that_it_is_slow(monkeypatch):
    async def reach_no_node(target, rule):
        handle = Handle(AsyncMock())
        handle.unconfirmed_nodes = rule.nodes[:1]
        return handle

    monkeypatch.setattr(SimulatedTarget, "add_rule", reach_no_node)
    result, trials = stage_moment("kv-durable", "slow-syncs")
    assert (result.verdict, trials) == ("ok", ["info", "info"]), describe(result)


def test_only_the_faults_that_were_asked_for_are_staged():
    assert failovers_for(("pause-leader", "partition", "kill", "kill-leader")) == ("kill", "pause")
    assert failovers_for(("partition", "power")) == ()
    assert failovers_for(("at-transfer", "slow-disk")) == ("slow-syncs", "transfer")


def test_a_bug_names_a_guarantee_that_the_simulator_checks():
    names = {scenario.name for scenario in scenarios_of(CORE_SERVICES)}
    names |= {guarantee.full_name("") for guarantee in transparency_of(CORE_SERVICES)}
    assert {bug.found_by for bug in CATALOGUE.values()} <= {"", *names}


@pytest.mark.long
def test_the_command_lists_the_guarantees_of_a_service_and_keeps_the_trace_of_its_workload(sim, tmp_path):
    result = sim(
        "run", "--workload", "queue", "--seed", "1", "--faults", "kill", *SMALL, "--json", "--out", str(tmp_path)
    )
    rows = {row["name"]: row["result"] for row in result.json()["guarantees"]}
    assert result.code == 0 and rows.keys() >= guarantees_of(["queue"]).keys(), result.err
    assert {rows[name] for name in ("queue-durable", "queue-exclusive", "queue-moved-once")} == {"held"}
    alone = replace(cases.read(tmp_path / "case.json").options, scenarios=Further.NONE, sequences=Further.NONE)
    assert run_seed(alone).trace_hash == result.json()["trace_hash"]


@pytest.mark.long
def test_a_failure_shrinks_to_its_scenario_and_replays(sim, tmp_path):
    path = str(tmp_path / "case.json")
    options = "--workload", "queue", "--faults", "kill,pause", "--bug", "queues-expire-early", *SMALL
    shrunk = sim("shrink", "1", *options, "--out", path, "--json").json()
    assert (shrunk["options"]["guarantee"], shrunk["schedule"]) == ("queue-retention", [])
    assert len(shrunk["options"]["failovers"]) <= 1
    replayed = sim("run", "--case", path, "--json")
    assert (replayed.code, replayed.json()["trace_hash"]) == (1, shrunk["expected"]["trace_hash"])
    assert [row["name"] for row in replayed.json()["guarantees"] if row["result"] == "violated"] == ["queue-retention"]
