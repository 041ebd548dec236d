"""The simulator checks a history before its final reads and after them, but not in between."""

import asyncio

import pytest

from tenfold.chaos.selftest.sim.run import CHECK_INTERVAL_S, Options, Run


@pytest.mark.parametrize(("loses_message", "verdict"), [(False, "ok"), (True, "violation")])
@pytest.mark.long
def test_a_message_counts_as_lost_only_when_the_final_reads_are_over(loses_message, verdict, monkeypatch):
    monkeypatch.setattr("tenfold.chaos.selftest.sim.run.HISTORY_CHECK_INTERVAL_S", CHECK_INTERVAL_S)
    monkeypatch.setattr("tenfold.chaos.selftest.sim.workloads.base.HISTORY_GROWTH_FACTOR", 0)
    run = Run(Options(1, duration_s=0.3, kinds=(), workload="queue"))
    read_back = run.workload.read_back

    def record(f, value):
        for type in ("invoke", "ok"):
            run.workload.recorder.record(10**6, type, f, key="late", value=value, final=True, hidden_ms=1)

    async def read_back_with_a_late_message():
        await read_back()
        record("send", "late.1")
        record("take", None)
        checks_have_run = asyncio.Event()
        asyncio.get_running_loop().call_later(3 * CHECK_INTERVAL_S, checks_have_run.set)  # in virtual time
        await checks_have_run.wait()
        if not loses_message:
            record("take", "late.1")
            record("done", "late.1")

    run.workload.read_back = read_back_with_a_late_message
    result = run.execute()
    assert result.verdict == verdict, result.reasons
