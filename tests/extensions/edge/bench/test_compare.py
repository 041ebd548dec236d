"""The edge comparison stops its load generator when a measurement fails."""

import asyncio
import shutil
import signal
import sys
from unittest.mock import MagicMock

import pytest

from tenfold.extensions.edge.bench import compare as edge
from tenfold.extensions.edge.bench import nginx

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


@pytest.mark.skipif(not all(map(shutil.which, nginx.PROGRAMS)), reason="nginx or wrk is not installed")
@pytest.mark.extended
@pytest.mark.timed
async def test_the_edge_is_measured_beside_nginx_and_so_are_puts_beside_both():
    async with asyncio.timeout(60.0):
        comparisons = await edge.compare_with_nginx(1, 1.0)
    assert len(comparisons) == 3 and all(comparison.ratio.median > 0 for comparison in comparisons)
