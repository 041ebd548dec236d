"""An aimed crash counts only if its trap has sprung, and leaves neither a trap nor a frozen node behind."""

import asyncio
import signal
from types import SimpleNamespace

import pytest

from tenfold.chaos.base.situations import Situation
from tenfold.chaos.nemesis.ambush import Ambush
from tenfold.chaos.selftest.sim.runtime.loop import SimLoop, run
from tenfold.cluster.local.traps import freeze_if_trapped


@pytest.mark.parametrize(
    ("failpoint", "is_interrupted", "expected"),
    [
        ("sync.before", False, ["frozen", "counted"]),
        ("sync.after", False, []),
        ("sync.before", True, ["frozen", "killed"]),
        ("sync.after", True, []),
    ],
)
def test_a_trap_springs_once_and_only_at_its_failpoint(failpoint, is_interrupted, expected, tmp_path, monkeypatch):
    events = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(signal, "raise_signal", lambda number: events.append("frozen"))

    async def kill(node):
        events.append("killed")

    async def aim():
        cluster = SimpleNamespace(layout=SimpleNamespace(node_directory=lambda node: tmp_path), kill=kill)
        ambush = Ambush(None, cluster, 1, lambda *hit: events.append("counted"), may_partition=False)
        aiming = asyncio.create_task(ambush.freeze(["n1"], Situation.CRASH_BEFORE_SYNC))
        while not any(tmp_path.iterdir()):  # until the trap is set
            await asyncio.sleep(0.01)
        freeze_if_trapped(failpoint)
        freeze_if_trapped(failpoint)
        if is_interrupted:
            aiming.cancel()
        await asyncio.gather(aiming, return_exceptions=True)

    run(SimLoop(1, permute=False), aim())
    assert events == expected and not list(tmp_path.iterdir())
