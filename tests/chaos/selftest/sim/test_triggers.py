"""A simulated violation names the snapshots that preceded it."""

import pytest

from tenfold.chaos.selftest.sim.runtime.transcript import Installation
from tenfold.chaos.selftest.sim.triggers import describe_snapshots

INSTALLED = [
    Installation(1.0, "n2", 1),
    Installation(2.0, "n3", 2),
    Installation(3.0, "n2", 1),
    Installation(4, "n1", 0),
]


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("n2 and n3 differ in shard 1", "n2 installed a snapshot of shard 1 at 3.0 s"),
        (
            "a counter is wrong",
            "n3 installed a snapshot of shard 2 at 2.0 s; n2 installed a snapshot of shard 1 at 3.0 s",
        ),
        ("shard 3 has two leaders", ""),
    ],
)
def test_only_the_last_snapshots_of_the_concerned_shards_are_named(reason, expected):
    assert describe_snapshots(INSTALLED, reason).removeprefix("recoveries of replicas: ") == expected


@pytest.mark.long
def test_a_bug_of_snapshots_is_reported_with_one(sim):
    result = sim("run", "--bug", "snapshot-without-feed", "--seeds", "1..10", "--duration", "8s", "--fail-fast")
    assert result.code == 1
    assert "recoveries of replicas: n" in result.err
