"""The simulator checks availability and stability while a fault lasts."""

from contextlib import nullcontext

import pytest

from tenfold.chaos.nemesis.entry import Entry
from tenfold.chaos.selftest.bugs.catalogue import CATALOGUE
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.sim.run import Options, run_seed
from tests.chaos.selftest.sim.seeds import describe

pytestmark = pytest.mark.long


def simulate(*timeline, bug="", nodes=3):
    """Run a timeline, and return the result with the names of the violated and the held guarantees."""
    duration_s = max(entry.at_s + entry.for_s for entry in timeline) + 1
    options = Options(
        1, duration_s, nodes, shards=2, clients=1, rate_per_s=4, schedule=(), shipped_limits=True, timeline=timeline
    )
    with inject_bug(CATALOGUE[bug]) if bug else nullcontext():
        result = run_seed(options)
    return result, {row.name: row.result for row in result.guarantees}


@pytest.mark.parametrize(
    ("fault", "bug", "guarantee"),
    [
        ("pause", "slow-failover", "cluster-available"),
        ("stalled-disk", "stalled-disk-unnoticed", "cluster-available"),
        ("flapping", "no-pre-vote", "cluster-stable"),
    ],
)
def test_a_planted_bug_violates_its_guarantee_which_otherwise_holds(fault, bug, guarantee):
    entry = Entry(fault, "n1", at_s=1, for_s=13)
    result, rows = simulate(entry, bug=bug)
    assert (result.verdict, [name for name in rows if rows[name] == "violated"]) == ("violation", [guarantee])
    result, rows = simulate(entry)
    assert (result.verdict, rows[guarantee]) == ("ok", "held"), describe(result)


def test_nothing_is_promised_without_a_majority():
    result, rows = simulate(Entry("kill", "n1", at_s=1, for_s=13, further_targets=("n2",)))
    assert result.verdict == "ok" and rows["cluster-stable"] == "not-exercised", describe(result)


@pytest.mark.parametrize(
    "entry",
    [
        pytest.param(Entry("stalled-disk", "n1", at_s=1, for_s=13, inline=True), marks=pytest.mark.extended),
        pytest.param(Entry("star", "n2", at_s=1, for_s=13), marks=pytest.mark.extended),
        Entry("client-partition", "n1", at_s=1, for_s=13),
        Entry("chain", "n1", at_s=1, for_s=13),
        Entry("corrupt", "n1", at_s=2, for_s=3),
    ],
    ids=lambda entry: entry.kind,
)
def test_a_healthy_majority_serves_under_a_lasting_fault(entry):
    result, rows = simulate(entry)
    assert (result.verdict, rows["cluster-available"]) == ("ok", "held"), describe(result)
