"""The random schedule shares a run's duration with the faults that come in rounds."""

import asyncio
import io
from pathlib import Path
from unittest.mock import Mock

import pytest

from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.selftest.experiment import Options
from tenfold.chaos.selftest.experiment.faults import FaultPhase
from tenfold.chaos.selftest.history import Recorder, make_header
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
        await phase._run_schedules(None, duration_s=2.0)
        assert nemesis.injected == dict.fromkeys(KINDS, 1)
        assert clock() - start < 15, "it does not wait for the rest of the plan"

    virtual_time.run(main())
