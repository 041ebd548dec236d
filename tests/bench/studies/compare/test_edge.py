"""The edge comparison stops its load generator when a measurement fails."""

import asyncio
import signal
import sys
from unittest.mock import MagicMock

import pytest

from tenfold.bench.studies.compare.comparisons import edge

IDLE_PROCESS = (sys.executable, "-S", "-c", "import signal; signal.pause()")


async def test_wrk_is_killed_if_the_puts_cannot_be_measured(monkeypatch):
    spawn = asyncio.create_subprocess_exec
    started = asyncio.get_running_loop().create_future()

    async def spawn_idle_process(*command, **options):
        started.set_result(await spawn(*IDLE_PROCESS, **options))
        return started.result()

    async def fail_once_wrk_runs(*arguments, **options):
        await started
        raise RuntimeError("a node died")

    monkeypatch.setattr(asyncio, "create_subprocess_exec", spawn_idle_process)
    monkeypatch.setattr(edge, "measure", fail_once_wrk_runs)
    with pytest.raises(RuntimeError, match="a node died"):
        await edge._measure_put_p99_ms(MagicMock(), "unused", seconds=1.0)
    wrk = started.result()
    try:
        assert wrk.returncode == -signal.SIGKILL
    finally:
        if wrk.returncode is None:
            wrk.kill()
            await wrk.wait()
