"""Background probes hold only after they have seen their work done after a fault, and find their planted bugs."""

import asyncio
import sys
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from tenfold.chaos.selftest.bugs.catalogue import ALL_BUGS
from tenfold.chaos.selftest.bugs.patch import inject_bug
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.chaos.selftest.verdict import check_history
from tenfold.chaos.selftest.workloads.probes import scenarios
from tenfold.chaos.selftest.workloads.probes.runner import ProbeRunner
from tenfold.chaos.selftest.workloads.registry import load_spec
from tests.node.cluster_world import FAST, ClusterWorld

pytestmark = pytest.mark.long

PROBES = [probe for name in ("kv", "queue", "stream") for probe in load_spec(name).probes if probe.background]


async def repeat(probe, recorder):
    async with ClusterWorld(nodes=1, limits=replace(FAST, pulse_keys_max=16)) as world:
        runner = ProbeRunner(recorder, [probe], world.client, shards=1, seed=1, faults=["kill"])
        asyncio.get_running_loop().call_later(3, runner.stop)
        await runner.run()
        await runner.read_back()


@pytest.mark.parametrize("probe", PROBES, ids=lambda probe: probe.name)
@pytest.mark.parametrize(
    ("has_fault", "has_bug", "result"),
    [(True, False, "held"), (True, True, "violated"), (False, False, "not-exercised")],
)
def test_the_result_follows_what_was_observed(probe, has_fault, has_bug, result, tmp_path, monkeypatch):
    loop = SimLoop(1, permute=False)
    for module in (scenarios, sys.modules[probe.scenario.__module__]):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=loop.time), raising=False)
    path = tmp_path / "history"
    with Recorder(path, make_header(1, {"loads": [probe.guarantee.service]}, {})) as recorder:
        if has_fault:
            recorder.record_fault("ok", "kill", node="n2")
        with inject_bug(ALL_BUGS[probe.guarantee.bug]) if has_bug else nullcontext():
            run(loop, repeat(probe, recorder))
    check = check_history(read_history(path), path)
    (row,) = (row for row in check.guarantees if row.name == probe.name)
    assert row.result == result, row.evidence
    assert bool(check.situations.get(probe.background)) != has_bug
