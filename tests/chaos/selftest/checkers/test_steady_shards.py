"""A fault excuses the errors of a request only if it was on the request's path."""

from pathlib import Path

import pytest

from tenfold.chaos.selftest.history import Event, Operation
from tenfold.chaos.selftest.verdict import check_history
from tests.chaos.selftest.checkers.fault_stories import SECOND_NS, history_with_faults, in_seconds

VOTERS = [["n1", "n2", "n3"]]


def cluster_event(f, first_s, last_s, **fields):
    return Event(0, last_s * SECOND_NS, "cluster", "ok", f, occurred_ns=first_s * SECOND_NS, **fields)


def are_excused(story, *, workload="kv", f="get", metadata_leader="n1", leads_s=(0, 60), events=()):
    """Return whether the faults explain why all requests to shard 1, which n1 leads, failed from 20 s to 40 s."""
    failures = [Operation(1, f, "a", "fail", at, at + 1, 0, 0, error="NOT_LEADER", shard=1) for at in range(20, 40)]
    history = history_with_faults(in_seconds(failures), story, loads=[workload])
    history.cluster_events = [
        cluster_event("led", 0, 60, node=metadata_leader, shard=0, voters=VOTERS),
        cluster_event("led", *leads_s, node="n1", shard=1, voters=VOTERS),
        *events,
    ]
    return not any("ended in an error" in line for line in check_history(history, Path()).undecided)


@pytest.mark.parametrize("story", ["10-11 pause n3", "10-11 kill n4", "10-11 latency n2"])
def test_a_fault_beside_a_healthy_leader_and_majority_excuses_nothing(story):
    assert not are_excused(story)
    assert not are_excused(story, workload="queue", f="take")
    assert not are_excused(story, events=[cluster_event("starved", second, second + 1) for second in range(0, 60, 4)])


@pytest.mark.parametrize(
    ("story", "circumstances"),
    [
        ("10-11 pause n1", {}),
        ("10-11 pause n2; 10-11 kill n3", {}),
        ("10-11 pause n3", {"metadata_leader": "n3"}),
        ("10-11 pause n3", {"leads_s": (30, 60)}),
        ("10-11 pause n3", {"leads_s": (0, 0)}),
        ("10-11 pause n3", {"events": [cluster_event("starved", 15, 45, node="n1")]}),
        ("10-11 client-partition n3", {}),
        ("10-50 rebalance n4", {}),
        ("10-11 pause n3", {"workload": "blob"}),
        ("10-11 pause n3", {"workload": "redis"}),
        ("10-11 pause n3", {"workload": "queue", "f": "rescue"}),
    ],
    ids=[
        "leader",
        "majority",
        "metadata shard",
        "new leader",
        "no observed leader",
        "busy host",
        "relay",
        "move",
        "blob copies",
        "forwarding node",
        "other shard",
    ],
)
def test_a_fault_on_the_path_is_an_excuse(story, circumstances):
    assert are_excused(story, **circumstances)
