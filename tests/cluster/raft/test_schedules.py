"""Random schedules of loss, duplication, reordering, partitions, crashes, compaction, transfers and reads.

Limits are tiny. Some schedules also change members, and removed replicas keep running until they are deleted. The
invariants are checked after every action. At the end the faults stop, and the cluster must recover.
"""

import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.cluster.raft.network import Cluster
from tests.cluster.raft.schedule import MOVING, WEIGHTED, converge, perform, perform_out_of_step


def with_quick_sample(seeds, quick):
    return [pytest.param(seed, marks=() if seed in quick else pytest.mark.long) for seed in seeds]


def drawn_limits(rng):
    return {
        "election_ticks_min": rng.choice([6, 7]),
        "election_ticks_max": rng.randrange(10, 15),
        "heartbeat_ticks": rng.randrange(1, 3),
        "idle_ticks": rng.randrange(2, 7),
        "append_entries_max": rng.randrange(1, 5),
        "append_bytes_max": rng.choice([1, 100, 4096]),
        "inflight_messages_max": rng.randrange(1, 5),
        "inflight_bytes_max": rng.choice([1, 60, 4096]),
        "log_entries_kept_max": rng.randrange(1, 7),
        "log_bytes_kept_max": rng.choice([1, 200, 4096]),
        "log_bytes_retained_max": rng.choice([1, 400, 9999]),
    }


@pytest.mark.parametrize("names", [WEIGHTED, MOVING], ids=["still", "moving"])
@settings(max_examples=50, suppress_health_check=list(HealthCheck))
@given(voters=st.integers(1, 5), thrifty=st.booleans(), seed=st.integers(0, 999), data=st.data())
def test_invariants_hold_on_drawn_schedules(names, voters, thrifty, seed, data):
    numbers = st.integers(0, 255)
    schedule = data.draw(st.lists(st.tuples(st.sampled_from(names), numbers, numbers), min_size=20, max_size=120))
    cluster = Cluster(voters, seed, thrifty=thrifty, **drawn_limits(random.Random(seed)))
    for action in schedule:
        perform(cluster, action)
    converge(cluster)


def long_schedule(rng, seed, cluster, names):
    """Run a longer schedule than Hypothesis draws, alternating calm and faulty phases.

    Every second run has some slow clocks, and every fourth has unsynchronized ones.
    """
    if seed % 2 == 0:
        cluster.slow = {rng.choice(cluster.configuration.voters), rng.choice(cluster.configuration.voters)}
    act = perform_out_of_step if seed % 4 == 3 else perform
    for _ in range(3):
        for _ in range(250):
            act(cluster, (rng.choice(names), rng.randrange(256), rng.randrange(256)))
        converge(cluster)
    assert cluster.invariants.commit > 5, "the schedule hardly did anything"


@pytest.mark.parametrize("seed", with_quick_sample([*range(0, 40, 3), 7, 31], quick=(6, 21, 27)))
def test_invariants_hold_on_long_schedules(seed):
    rng = random.Random(seed)
    cluster = Cluster(rng.choice([3, 3, 5]), seed, thrifty=seed >= 20, **drawn_limits(rng))
    long_schedule(rng, seed, cluster, WEIGHTED)


# In a joint configuration 9 finds elections that ask the new voters alone, 38 and 41 find such leases.
@pytest.mark.parametrize("seed", with_quick_sample([0, 1, 3, 4, 9, 38, 41, 100, 101, 103], quick=(9, 100)))
def test_invariants_hold_on_long_schedules_while_members_change(seed):
    rng = random.Random(f"changes {seed}")
    cluster = Cluster(rng.choice([1, 2, 3, 3, 4, 5]), seed, thrifty=seed >= 100, **drawn_limits(rng))
    long_schedule(rng, seed, cluster, MOVING)
    assert cluster.invariants.newest[1].version > 1, "hardly anything changed"
