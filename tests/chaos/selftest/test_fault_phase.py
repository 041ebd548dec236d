"""Which faults a run injects: its share of the random schedule, its tour, and none after `--fail-fast`."""

import asyncio
import io
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.selftest.experiment import Options
from tenfold.chaos.selftest.experiment.faults import FaultPhase
from tenfold.chaos.selftest.experiment.forecast import fault_phases
from tenfold.chaos.selftest.history import FAILED_FAST, Recorder, make_header
from tests.chaos.nemesis.fake_cluster import FakeCluster
from tests.client import virtual_time

KINDS = ("kill", "latency", "slow-disk")


@pytest.mark.parametrize("seed", range(3))
def test_each_kind_runs_once_although_the_schedules_share_has_room_for_one_fault(seed):
    cluster = FakeCluster()
    options = Options(seed=seed, duration_s=60.0, faults=KINDS)

    async def main():
        clock = asyncio.get_running_loop().time
        start = clock()
        recorder = Recorder(io.BytesIO(), make_header(seed, {}, {}))
        nemesis = Nemesis(RealTarget(cluster), recorder)
        phase = FaultPhase(cluster, options, nemesis, recorder, Mock(), [], None, None, Path(), print)
        await phase._run_schedules(None, 2.0, iter(fault_phases(options)))
        assert nemesis.injected == dict.fromkeys(KINDS, 1)
        assert clock() - start < 15, "it does not wait for the rest of the plan"

    virtual_time.run(main())


def run_faults(options, *, end_after_s=None):
    """Return the cluster, the events of the nemesis, and how long the faults took, including the healing."""
    cluster = FakeCluster()
    events = []

    async def main():
        loop = asyncio.get_running_loop()
        start = loop.time()
        recorder = Recorder(io.BytesIO(), make_header(options.seed, {}, {}))
        recorder.fault_listeners.append(events.append)
        nemesis = Nemesis(RealTarget(cluster), recorder)
        phase = FaultPhase(cluster, options, nemesis, recorder, Mock(), [], None, None, Path(), print)
        phase.inspect = AsyncMock(side_effect=lambda: recorder.record_fault("info", "inspection"))
        if end_after_s is not None:
            loop.call_later(end_after_s, phase.must_end.set)
        await phase.run()
        await nemesis.heal()
        return loop.time() - start

    return cluster, events, virtual_time.run(main())


@pytest.mark.parametrize("seed", range(3))
def test_a_tour_has_each_kind_alone_with_the_kills_first_and_hits_several_shards(seed):
    options = Options(seed=seed, duration_s=1.0, shards=6, faults=("latency", "pause", "kill"), is_quick=True)
    cluster, events, _ = run_faults(options)
    injected = [event for event in events if event.type == "invoke" and event.f.startswith(options.faults)]
    assert [event.f.removesuffix("-both") for event in injected] == ["kill", "kill", "pause", "latency"]
    assert "1" in injected[0].note and "2" in injected[1].note
    assert all(len(down) == 1 for down in cluster.most_down)


def test_a_tour_inspects_what_a_kill_has_left_before_the_next_restart_repairs_it():
    _, events, _ = run_faults(Options(duration_s=1.0, is_quick=True))
    steps = [event.f for event in events if event.type != "invoke" and event.f in ("kill", "recovered", "inspection")]
    assert steps == ["kill", "recovered", "inspection", "kill", "recovered"]


@pytest.mark.parametrize("end_after_s", [0.0, 1.2, 4.0])
def test_fail_fast_ends_the_faults_of_a_long_run_and_leaves_every_node_running(end_after_s):
    options = Options(seed=1, duration_s=600.0, faults=("kill", "pause", "power"))
    cluster, events, seconds = run_faults(options, end_after_s=end_after_s)
    assert seconds < end_after_s + 1 and cluster.up == set(cluster.nodes)
    assert FAILED_FAST in [event.f for event in events] and "fail" not in [event.type for event in events]


SERVICES = {"workloads": ("kv", "lock", "queue", "stream", "blob", "redis"), "aims_faults": True}


@pytest.mark.parametrize(
    ("options", "moments"),
    [
        (
            Options(faults=("kill", "pause", "partition", "power"), **SERVICES),
            ["slow-syncs", "pending-syncs", "transfer"],
        ),
        (Options(is_quick=True, **SERVICES), ["slow-syncs"]),
        (Options(is_quick=True, aims_faults=True), []),
        (Options(faults=("slow-disk", "partition")), ["slow-syncs"]),
        (Options(faults=("slow-disk", "power"), replicas=1), []),
        (Options(faults=("slow-disk", "power"), sync=False), []),
    ],
)
def test_a_moment_needs_its_fault_or_a_tour_of_many_services_and_a_cluster_that_keeps_its_data(options, moments):
    assert options.moments == moments
