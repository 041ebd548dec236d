"""The guarantees of the cluster, from histories of a kill."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import CLUSTER, NEMESIS, WATCH, Event, History, Operation, make_header
from tenfold.chaos.selftest.verdict import check_history, has_only_failed_to_recover

SECOND = 10**9
KILL = ["invoke kill", "ok kill"]
RESTART = [*KILL, "invoke restart", "ok restart"]
HEALED = [*RESTART, "ok healed"]
UNHEALED = [*RESTART, "fail healed"]
HEALTHY = ["ok converged", "ok compared"]


def events(process, lines, start_s):
    return [
        Event(0, second * SECOND, process, *line.split(), node="n1", note=line)
        for second, line in enumerate(lines, start_s)
    ]


def check(faults, observations, *, watch=(), starved=(), require=(), faults_start_s=1, stuck=()):
    put = Operation(1, "put", "k", "ok", 0, 1, 0, 1, value="a", version=1)
    get = Operation(1, "get", "k", "ok", 2, 3, 80 * SECOND, 80 * SECOND, value="a", version=1, final=True)
    header = make_header(1, {"faults": [], "require": require}, {"replicas": {"1": ["n1", "n2", "n3"]}})
    history = History(header, [put, get], events(NEMESIS, faults, faults_start_s), 80 * SECOND, watch=[*watch])
    history.cluster_events = events(CLUSTER, observations, 70)
    for shard, nodes in stuck:
        history.cluster_events.append(
            Event(0, 70 * SECOND, CLUSTER, "fail", "converged", shard=shard, needed_nodes=nodes)
        )
    for node, start_s, end_s in starved:
        gap = {"occurred_ns": start_s * SECOND, "until_ns": end_s * SECOND}
        history.cluster_events.append(Event(0, end_s * SECOND, CLUSTER, "info", "starved", node=node, **gap))
    return check_history(history, Path())


@pytest.mark.parametrize(
    ("faults", "observations", "expected"),
    [
        (HEALED, HEALTHY, "ok held held"),
        (["ok healed"], HEALTHY, "ok not-exercised not-exercised"),
        (HEALED, [], "ok not-exercised not-exercised"),
        (HEALED, ["fail compared", *HEALTHY], "violation held violated"),
        (HEALED, [*HEALTHY, "info compared"], "unknown held undecided"),
        (HEALED, ["info quarantined", *HEALTHY], "violation violated held"),
        (["invoke refill", "ok refill", *HEALED], ["info quarantined", *HEALTHY], "ok held held"),
        (HEALED, ["fail crashed", *HEALTHY], "violation violated held"),
        (UNHEALED, ["fail converged"], "violation violated undecided"),
        (UNHEALED, ["fail lost-for-good"], "violation violated undecided"),
        (UNHEALED, [], "unknown undecided undecided"),  # A step timed out, but the nodes were healthy.
        ([*KILL, "fail healed"], ["fail converged"], "unknown undecided undecided"),  # Nothing started the node.
        ([*KILL, "invoke restart", "fail restart"], ["fail converged"], "violation violated undecided"),
    ],
)
def test_the_verdict_and_both_rows_follow_from_the_observations(faults, observations, expected):
    checked = check(faults, observations)
    rows = {row.name: row.result for row in checked.guarantees}
    assert f"{checked.result.verdict} {rows['cluster-recovers']} {rows['replicas-agree']}" == expected


@pytest.mark.parametrize(
    ("steps", "start_s", "verdict"),
    [
        (["invoke corrupt", "ok corrupt", "invoke restart", "ok restart"], 60, "ok"),
        (["invoke corrupt", "ok corrupt", "invoke restart", "ok restart"], 71, "violation"),
        ([*RESTART, "invoke refill", "ok refill"], 67, "ok"),  # The restarted node is seen before `refill` begins.
        ([*RESTART, "invoke refill", "ok refill"], 71, "violation"),
        (["invoke blob-file-corruption", "ok blob-file-corruption", *RESTART], 60, "violation"),
    ],
)
def test_only_earlier_damage_to_the_log_or_state_excuses_a_quarantine(steps, start_s, verdict):
    checked = check([*steps, "ok healed"], ["info quarantined", *HEALTHY], faults_start_s=start_s)
    assert checked.result.verdict == verdict


def test_a_starved_cluster_is_not_blamed_for_being_late():
    lag = Event(0, 65 * SECOND, WATCH, "info", "lag", lag_ms=50_000)
    assert check(UNHEALED, ["fail converged"], watch=[lag]).result.verdict == "unknown"


def test_nodes_that_took_turns_waiting_for_a_cpu_are_not_blamed_for_being_late():
    """A snapshot needs its sender, its receiver and a stable leader at the same time."""
    starved = [("n1", 10, 25), ("n2", 30, 45), ("n3", 50, 65)]
    assert check(UNHEALED, ["fail converged"], starved=starved).result.verdict == "unknown"


def test_nodes_that_ran_together_for_half_of_the_time_are_blamed_for_being_late():
    starved = [("n1", 0, 25), ("n2", 10, 25), ("n3", 50, 65)]
    assert check(UNHEALED, ["fail converged"], starved=starved).result.verdict == "violation"


@pytest.mark.parametrize(
    ("stuck", "verdict"),
    [
        pytest.param([(1, ["n1", "n2", "n3"])], "violation", id="a bystander"),
        pytest.param([(1, None)], "violation", id="a bystander by the header"),
        pytest.param([(1, ["n1", "n2", "n5"])], "unknown", id="a replica that has moved there"),
        pytest.param([(1, ["n1", "n2", "n5"]), (2, ["n2", "n3", "n4"])], "violation", id="one of two shards"),
        pytest.param([(None, None)], "unknown", id="no shard is named"),
    ],
)
def test_a_starved_node_excuses_only_the_shards_that_need_it(stuck, verdict):
    assert check(UNHEALED, [], starved=[("n5", 12, 45)], stuck=stuck).result.verdict == verdict


def test_only_an_unhealed_cluster_without_another_violation_has_its_own_exit_code():
    assert has_only_failed_to_recover(check(UNHEALED, ["fail converged"]))
    assert not has_only_failed_to_recover(check(UNHEALED, ["fail compared", "fail converged"]))
    assert not has_only_failed_to_recover(check(HEALED, ["info quarantined", *HEALTHY]))


def test_all_includes_the_guarantees_of_the_cluster():
    def unmet(name):
        return {line.partition("-")[0] for line in check(HEALED, [], require=[name]).undecided}

    assert unmet("cluster") == {"cluster", "replicas"} and unmet("all") >= {"kv", "cluster", "replicas"}


def test_the_headline_does_not_claim_a_guarantee_without_an_occasion():
    assert check(HEALED, HEALTHY).promise.startswith("no violation was found, with 1 of ")


def test_situations_are_counted():
    counts = check(HEALED, ["info torn_tails", "info torn_tails", *HEALTHY]).situations
    assert (counts["torn_tails"], counts["snapshots_installed"]) == (2, 0)
