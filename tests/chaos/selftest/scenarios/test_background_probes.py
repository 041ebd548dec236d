"""Background probes hold only after they have seen their work done after a fault, and find their planted bugs."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.chaos.selftest.scenarios.runner import ScenarioRunner
from tenfold.chaos.selftest.scenarios.scenario import InBackground
from tenfold.chaos.selftest.scenarios.stage import Stage
from tenfold.chaos.selftest.service import scenarios_of
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.chaos.selftest.verdict import check_history
from tests.node.cluster_world import FAST, ClusterWorld

pytestmark = pytest.mark.long

PROBES = [probe for probe in scenarios_of(["kv", "queue", "stream"]) if isinstance(probe.trigger, InBackground)]


async def repeat(probe, recorder):
    async with ClusterWorld(nodes=1, limits=replace(FAST, pulse_keys_max=16)) as world:
        runner = ScenarioRunner(Stage(recorder, lambda deadline_s: world.client(), shards=1, seed=1), [probe])
        asyncio.get_running_loop().call_later(3, runner.stop)
        await runner.run()
        await runner.read_back()


@pytest.mark.parametrize("probe", PROBES, ids=lambda probe: probe.name)
@pytest.mark.parametrize(
    ("has_fault", "has_bug", "result"),
    [(True, False, "held"), (True, True, "violated"), (False, False, "not-exercised")],
)
def test_the_result_follows_what_was_observed(probe, has_fault, has_bug, result, tmp_path):
    loop = SimLoop(1, permute=False)
    path = tmp_path / "history"
    with Recorder(
        path, make_header(1, {"loads": [probe.guarantee.service]}, {}), lambda: int(loop.time() * 1e9)
    ) as recorder:
        if has_fault:
            recorder.record_fault("ok", "kill", node="n2")
        with inject_bug(ALL_BUGS[probe.guarantee.bug]) if has_bug else nullcontext():
            run(loop, repeat(probe, recorder))
    check = check_history(read_history(path), path)
    (row,) = (row for row in check.guarantees if row.name == probe.name)
    assert row.result == result, row.evidence
    assert bool(check.situations.get(probe.trigger.situation)) != has_bug
