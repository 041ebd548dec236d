"""What the watchdog makes of a loop that computes, hangs or is paused. It runs in a child, which gets its signals."""

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, os, signal, subprocess, threading, time, uvloop
from tenfold.cluster.local.hanging_disk import LOOP_IS_BLOCKED, describe_hang
from tenfold.node.metrics.loop_watchdog import Activity, LoopWatchdog

frozen = threading.Event()
watchdog = LoopWatchdog(
    identify=lambda frame: Activity("test", frame.f_code.co_name, ""),
    identify_worker=lambda frame: Activity("worker", frame.f_code.co_name, ""),
    waits_for_disk=lambda: False,
    frozen_after_s=0.5,
    while_frozen=frozen.set,
)

def compute():
    until = time.thread_time() + 1
    while time.thread_time() < until:
        pass

def hold_gil():
    sum(range(80_000_000))
    while watchdog.status().last_stall.operation == "compute":
        time.sleep(0.05)

async def status_after_pulse():
    await asyncio.sleep(0.3)  # Timers run in order.
    return watchdog.status()

async def main():
    watchdog.start()
    pause = subprocess.Popen(["sh", "-c", f"kill -STOP {os.getpid()}; sleep 1.5; kill -CONT {os.getpid()}"])
    await asyncio.to_thread(pause.wait)
    assert not (await status_after_pulse()).HasField("last_stall") and not frozen.is_set(), "a pause is no stall"

    compute()
    status = await status_after_pulse()
    assert status.last_stall.operation == "compute" and not frozen.is_set(), "a busy loop is not frozen"
    assert 0.5e6 < status.counters["loop_block_us_max"] < 1.5e6

    await asyncio.to_thread(hold_gil)
    assert watchdog.status().last_stall.service == "worker" and not frozen.is_set(), "the loop is not to blame"

    assert frozen.wait(30) and describe_hang(os.getpid()) == LOOP_IS_BLOCKED
    assert (await status_after_pulse()).last_stall.operation == "wait"
    while describe_hang(os.getpid()) or watchdog.status().counters["loop_block_us_recent"] > 0.25e6:
        await asyncio.sleep(0.1)

uvloop.run(main())
"""


@pytest.mark.long
def test_stalls_are_named_and_only_a_loop_that_does_not_run_is_frozen():
    child = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=90, check=False)
    assert child.returncode == 0, child.stderr
    assert "event loop blocked" in child.stdout and "operation=compute" in child.stdout
