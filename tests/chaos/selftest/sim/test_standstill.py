"""A simulation ends even if Tenfold's own code stops the clock, and a long one shows its progress."""

import asyncio
import time

import pytest

from tenfold.chaos.selftest.services.queue.workload import QueueChannel
from tenfold.chaos.selftest.sim import progress
from tenfold.chaos.selftest.sim.oracles.failures import FailureKind
from tenfold.chaos.selftest.sim.run import Options, Run
from tenfold.chaos.selftest.sim.runtime import watchdog
from tenfold.chaos.selftest.sim.services.kv.simulation import KvWorkload
from tenfold.chaos.selftest.workloads.generic.delivery import RESEND_INTERVAL_S
from tenfold.cluster.errors import Code, TenfoldError
from tests.chaos.selftest.sim.seeds import describe, run_passing_seed
from tests.waiting import keep_fault_for

pytestmark = pytest.mark.long


async def nap():
    await asyncio.sleep(0)


async def yield_for_ever():
    while True:
        await nap()


async def compute_and_yield_for_ever():
    while True:
        sum(range(1000))
        await nap()


async def compute_for_ever():
    while True:
        sum(range(1000))


def run_with(spin, *, is_in_node):
    run = Run(Options(1, duration_s=2.0, schedule=()))

    def start():
        process = run.cluster.hosts["n1"].process if is_in_node else run.cluster.client_processes[0]
        run.loop.start(process, spin(), "spin")

    run.loop.schedule_at(1.0, start)
    return run.execute()


@pytest.mark.parametrize(("is_in_node", "verdict"), [(True, "violation"), (False, "crash")])
def test_a_task_that_never_waits_is_named_and_the_run_repeats(monkeypatch, is_in_node, verdict):
    monkeypatch.setattr(watchdog, "BUSY_CALLBACKS_MAX", 20_000)
    result, again = (run_with(yield_for_ever, is_in_node=is_in_node) for _ in range(2))
    assert (result.verdict, result.failure_kind) == (verdict, FailureKind.STANDSTILL), describe(result)
    assert f"at {__file__}:{yield_for_ever.__code__.co_firstlineno + 2}: the code yielded" in result.reasons[0]
    assert result.trace_hash == again.trace_hash


def test_a_task_that_never_yields_is_named(monkeypatch):
    monkeypatch.setattr(watchdog, "STANDSTILL_CPU_S", 1.0)
    result = run_with(compute_for_ever, is_in_node=True)
    assert result.verdict == "violation" and "in compute_for_ever" in result.reasons[0], describe(result)


def test_a_spin_with_costly_passes_is_noticed_by_its_cpu_time(monkeypatch):
    monkeypatch.setattr(watchdog, "STANDSTILL_CPU_S", 1.0)
    monkeypatch.setattr(watchdog, "BUSY_TICKS_MAX", 10)
    monkeypatch.setattr(watchdog, "BUSY_CALLBACKS_MAX", 10**12)
    assert "yielded for 0.5 s" in run_with(compute_and_yield_for_ever, is_in_node=True).reasons[0]


def test_a_callback_that_gets_little_cpu_time_is_no_standstill(monkeypatch):
    async def crawl():
        for _ in range(300):
            keep_fault_for(0.005)  # as on a host that rarely runs this process

    monkeypatch.setattr(watchdog, "STANDSTILL_CPU_S", 1.0)
    monkeypatch.setattr(watchdog, "BLOCKED_S", 1.0)
    result = run_with(crawl, is_in_node=True)
    assert result.verdict == "ok", describe(result)


def test_a_long_check_of_the_history_is_no_standstill(monkeypatch):
    def check(workload):
        end_s = time.process_time() + 1.5
        while time.process_time() < end_s:
            sum(range(10_000))
        checks.append(1)
        return []

    checks = []
    monkeypatch.setattr(watchdog, "STANDSTILL_CPU_S", 1.0)
    monkeypatch.setattr(KvWorkload, "check_partial_history", check)
    run_passing_seed(1, 4.5, kinds=())
    assert checks


def test_a_send_that_fails_at_once_is_repeated_after_a_pause(monkeypatch):
    failed_at, send = [], QueueChannel.send

    async def failing_send(channel, *arguments, **keywords):
        now = asyncio.get_running_loop().now
        if not failed_at or now < failed_at[0] + 1.0:
            failed_at.append(now)
            assert len(failed_at) < 10 / RESEND_INTERVAL_S
            raise TenfoldError(Code.UNKNOWN_OUTCOME, "at once")
        await send(channel, *arguments, **keywords)

    monkeypatch.setattr(QueueChannel, "send", failing_send)
    run_passing_seed(1, 2.0, kinds=(), workload="queue", shards=2)


def test_a_long_seed_prints_its_progress_without_changing_the_run(monkeypatch, capsys):
    monkeypatch.setattr(progress, "FIRST_AFTER_S", 1000.0)
    _, silent = run_passing_seed(1, 1.0)
    assert not capsys.readouterr().err
    monkeypatch.setattr(progress, "FIRST_AFTER_S", 0.0)
    _, result = run_passing_seed(1, 1.0)
    assert capsys.readouterr().err.startswith("running seed 1: ") and result.trace_hash == silent.trace_hash
