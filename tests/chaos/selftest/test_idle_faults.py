"""A fault meets drained services without requests, and the workloads go on afterwards."""

from functools import partial

import pytest

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.selftest.checkers.situations import count_situations
from tenfold.chaos.selftest.experiment.idle import inject_while_idle
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.chaos.selftest.workloads.generic.clients import BaseWorkload, start_task
from tenfold.chaos.selftest.workloads.generic.interface import ClientSlot, WorkloadContext
from tenfold.chaos.selftest.workloads.registry import load_spec
from tests.node.cluster_world import ClusterWorld
from tests.waiting import advance_time


@pytest.mark.long
@pytest.mark.parametrize("name", ["items", "queue", "stream"])
def test_a_workload_is_drained_and_silent_during_the_fault(name, tmp_path):
    path = tmp_path / "history"
    counts = []

    async def inject(workload, recorder):
        counts.append(workload.operations)
        await advance_time(3)
        counts.append(workload.operations)
        recorder.record_fault("ok", "kill")
        return True

    async def experiment():
        async with ClusterWorld(nodes=1, shards=2) as world, world.client() as client:
            with Recorder(path, make_header(1, {}, {})) as recorder:
                workload = load_spec(name).create(WorkloadContext(recorder, [ClientSlot(client, start_task)], 2, 1, 40))
                await workload.open()
                running = start_task(workload.run(), name)
                await advance_time(2)
                await inject_while_idle([workload], partial(inject, workload, recorder), recorder)
                workload.stop()
                await running
        counts.append(workload.operations)

    run(SimLoop(1, permute=False), experiment())
    assert 0 < counts[0] == counts[1] < counts[2]
    history = read_history(path)
    assert count_situations(history)[Situation.IDLE_FAULT] == 1
    before = [call for call in history.operations if call.done_ns < history.faults[0].time]
    sent, done = ({item for call in before if call.f == f for item in call.value.split()} for f in ("send", "done"))
    assert sent == done


async def test_no_fault_is_added_for_workloads_that_stay_busy():
    await inject_while_idle([BaseWorkload(None)], pytest.fail, None)
