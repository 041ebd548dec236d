"""The token bucket of the CPU limit. tests/process/test_bench_load.py checks it against the kernel's accounting."""

import math
import subprocess
import sys

import pytest

from tenfold.cluster.errors import InvalidArgument
from tenfold.node.faults.cpu_limit import PAUSE_S_MAX, CpuBudget, CpuLimit
from tenfold.proto.gen.fault_pb2 import CpuShare

BUSY_THEN_IDLE = """
import asyncio, resource, signal, time, uvloop
from tenfold.node.faults.cpu_limit import CpuLimit, CpuShare

async def main():
    limit = CpuLimit()
    started_at, before_s = time.monotonic(), time.process_time()
    await limit.limit(CpuShare(share=0.2), None)
    while time.process_time() - before_s < 0.3:
        await asyncio.sleep(0)
    assert 0.3 / (time.monotonic() - started_at) < 0.25
    switches = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    await asyncio.sleep(0.5)
    assert resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw - switches < 10
    limit.remove()
    assert signal.getitimer(signal.ITIMER_PROF) == (0, 0)

uvloop.run(main())
"""


def run(share, work):
    """Return the pauses of a process that idles and computes for each pair of seconds, and the share that it got."""
    budget, now, cpu_s, pauses = CpuBudget(share, 0.0, 0.0), 0.0, 0.0, []
    for idle_s, busy_s in work:
        now, cpu_s = now + idle_s + busy_s, cpu_s + busy_s
        pauses.append(budget.charge(now, cpu_s))
        now += pauses[-1]
    return pauses, cpu_s / now


@pytest.mark.parametrize("share", [0.05, 0.1, 0.5, 1])
def test_a_busy_process_gets_its_share(share):
    assert run(share, [(0, 0.003)] * 100)[1] == pytest.approx(share)


def test_a_process_below_its_share_never_pauses():
    assert not any(run(0.1, [(0.05, 0.005)] * 100)[0])


def test_a_long_rest_buys_only_a_short_burst():
    pauses, _ = run(0.1, [(3600, 0), (0, 0.01), (0, 0.01)])
    assert pauses == pytest.approx([0, 0, 0.08])


def test_a_large_debt_is_paid_in_full_by_short_pauses():
    pauses, share = run(0.1, [(0, 0.5), *[(0, 0.001)] * 50])
    assert max(pauses) == PAUSE_S_MAX and share == pytest.approx(0.1)


@pytest.mark.parametrize("share", [-1, 0.001, 1.5, math.nan])
async def test_a_share_out_of_range_is_refused(share):
    with pytest.raises(InvalidArgument, match="share"):
        await CpuLimit().limit(CpuShare(share=share), None)


@pytest.mark.timed
def test_a_real_process_is_limited_while_busy_and_not_woken_while_idle():
    subprocess.run([sys.executable, "-c", BUSY_THEN_IDLE], check=True, timeout=60)
