"""The register workload on correct and broken stores, from the run to the report."""

import asyncio
from collections import Counter, defaultdict
from typing import NamedTuple

import pytest

from tenfold.chaos.base.convergence import RecoveryError
from tenfold.chaos.base.run_directory import create_run_directory
from tenfold.chaos.base.verdicts import Verdict
from tenfold.chaos.nemesis.real_target import RealTarget
from tenfold.chaos.nemesis.runner import Nemesis
from tenfold.chaos.nemesis.schedules.random import PlannedFault, RandomSchedule
from tenfold.chaos.selftest import waiting
from tenfold.chaos.selftest.checkers.register import check_registers
from tenfold.chaos.selftest.checkers.result import CheckResult
from tenfold.chaos.selftest.experiment import phases
from tenfold.chaos.selftest.history import History, Recorder, make_header, read_history
from tenfold.chaos.selftest.workloads.generic.register import UNKNOWN_WRITES_MAX, RegisterOptions, RegisterWorkload
from tenfold.cluster.ring.ring import shard_of
from tests.chaos.base.report.reports import write_both
from tests.chaos.nemesis.fake_cluster import FakeCluster
from tests.chaos.selftest.workloads.generic.fake_stores import (
    AcknowledgesTooEarly,
    Buggy,
    CorrectStore,
    DeposedLeader,
    ForgetsSessions,
    Unreachable,
)

SHARDS = 3
FAST = RegisterOptions(rate_per_s=1_000_000_000, operations_per_key=100)
"""The clients do not pause, even in virtual time, so that their requests overlap."""


class Run(NamedTuple):
    history: History
    check: CheckResult
    seconds: float

    def page(self, directory):
        write_both(directory, self.history, self.check)
        return (directory / "report.md").read_text()


async def run(store, directory, operations=1_500, options=FAST):
    """Call this in virtual time. Otherwise the clock decides which request gets which of the store's random draws."""
    loop = asyncio.get_running_loop()
    with Recorder(directory / "h.jsonl", make_header(5, {}, {})) as recorder:
        workload, start = RegisterWorkload(recorder, [store, store], SHARDS, 5, options), loop.time()
        running = asyncio.create_task(workload.run())
        async with asyncio.timeout(30):
            while workload.operations < operations and not running.done():
                await asyncio.sleep(0)
            seconds = loop.time() - start
            workload.stop()
            await running
        for number in range(2):
            recorder.record_fault("ok", "kill", node=f"n{number}", note="leads [1]")
        getattr(store, "crash", lambda: None)()
        await workload.read_back()
    history = read_history(directory / "h.jsonl")
    return Run(history, check_registers(history, directory / "h.jsonl"), seconds)


@pytest.mark.virtual_time
async def test_a_correct_store_passes(tmp_path):
    outcome = await run(CorrectStore(), tmp_path)
    result, operations = outcome.check.result, outcome.history.operations
    assert (result.verdict, result.linearizable, result.acknowledged_lost) == (Verdict.OK, True, 0)
    assert not outcome.check.low_confidence_reasons and result.unknown > 0 and (result.faults, result.seed) == (2, 5)
    assert result.operations == len(operations) and result.keys_checked == len({op.key for op in operations}) >= 15
    regular = [op for op in operations if not op.final]
    share = {f: count / len(regular) for f, count in Counter(op.f for op in regular).items()}
    assert 0.25 < share["cas"] < 0.35 and 0.25 < share["get"] < 0.45 and 0.25 < share["put"] < 0.45
    outcomes = Counter((op.f, op.type) for op in regular)
    assert outcomes["cas", "ok"] > 50 and outcomes["cas", "fail"] > 50, "compare-and-sets win and lose"
    assert all(shard_of(op.key.encode(), SHARDS) == op.shard for op in regular)
    last = {op.process: op.type for op in operations}
    assert all(last[op.process] == "info" for op in operations if op.type == "info"), "then it is another process"
    by_key = defaultdict(list)
    for op in regular:
        by_key[op.key].append(op)
    assert max(map(len, by_key.values())) == FAST.operations_per_key, "then comes a fresh key"
    full_keys = [key_operations for key_operations in by_key.values() if len(key_operations) == FAST.operations_per_key]
    assert len(full_keys) >= len(by_key) - SHARDS and all(
        len({op.process for op in key_operations}) >= 8 for key_operations in full_keys
    )
    overlaps = [sum(a.invoked < b.invoked < (a.completed or 0) for a in full_keys[0]) for b in full_keys[0]]
    assert max(overlaps) >= 3
    assert Counter(op.key for op in operations if op.final) == Counter(dict.fromkeys(by_key, 1))
    page = outcome.page(tmp_path)
    assert page.startswith("# Verdict: ok") and "| guarantee |" in page
    assert page.count("| kill | ok | n") == 2 and "leads [1]" in page


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("store", "verdict", "expected_texts"),
    [
        (DeposedLeader, Verdict.VIOLATION, ["is not linearizable", "## The proof", "| get |"]),
        (ForgetsSessions, Verdict.VIOLATION, ["took effect twice"]),
        (AcknowledgesTooEarly, Verdict.VIOLATION, ["## Lost writes", "lost: "]),
        (Unreachable, Verdict.UNKNOWN, ["undecided: ", "no final read was answered"]),
    ],
)
async def test_a_broken_store_is_found_and_explained_in_the_report(tmp_path, store, verdict, expected_texts):
    outcome = await run(store(4), tmp_path)
    assert outcome.check.result.verdict is verdict
    assert (outcome.check.result.acknowledged_lost >= 2) is (store is AcknowledgesTooEarly)
    page = outcome.page(tmp_path)
    assert page.startswith(f"# Verdict: {verdict}") and f"tenfold chaos check {tmp_path / 'h.jsonl'}\n" in page
    assert not [line for line in expected_texts if line not in page]
    assert all(proof.count("\n") < 20 for proof in page.split("```")[1::2]), "few operations prove it"


@pytest.mark.virtual_time
async def test_a_key_with_many_unknown_writes_is_retired_and_the_rate_is_limited(tmp_path):
    """Otherwise the checker would give up on that key."""
    options = RegisterOptions(rate_per_s=4_000, operations_per_key=100_000)
    outcome = await run(CorrectStore(unknown=0.3), tmp_path, options=options)
    unknown_writes = Counter(op.key for op in outcome.history.operations if op.type == "info" and op.f != "get")
    assert (
        len(unknown_writes) > 3 * SHARDS
        and UNKNOWN_WRITES_MAX <= max(unknown_writes.values()) < UNKNOWN_WRITES_MAX + options.clients_per_key
    )
    assert outcome.seconds > 1_500 / 4_000 / 2, "it may begin faster, since the first pauses are drawn from zero"


# -- whole runs on a cluster without processes -------------------------------------------------------------------------


async def run_with_one_kill(cluster, store, path):
    with Recorder(path, make_header(1, {}, {})) as recorder:
        nemesis = Nemesis(RealTarget(cluster), recorder)
        schedule = RandomSchedule(nemesis)
        await schedule.start()
        work = schedule.run([PlannedFault(0.05, "node", 0.0, 0.01)], 0.2)
        async with asyncio.timeout(20):
            await phases.run_under_load(
                cluster, [RegisterWorkload(recorder, [store], 6, 1)], recorder, nemesis, work, print
            )


async def test_a_run_heals_however_it_ends(tmp_path):
    cluster = FakeCluster()
    await run_with_one_kill(cluster, CorrectStore(unknown=0), tmp_path / "whole")
    check = check_registers(read_history(tmp_path / "whole"), tmp_path)
    assert check.result.verdict is Verdict.OK and check.result.faults >= 1
    assert cluster.up == set(cluster.nodes)
    cluster = FakeCluster()
    with pytest.raises(ZeroDivisionError):
        await run_with_one_kill(cluster, Buggy(), tmp_path / "crashed")
    assert cluster.up == set(cluster.nodes)
    cluster.refuse = set(cluster.nodes)
    with pytest.raises(RecoveryError, match="ended while starting"):
        await run_with_one_kill(cluster, CorrectStore(unknown=0), tmp_path / "broken")
    unhealed = read_history(tmp_path / "broken")
    assert "healed" not in {event.f for event in unhealed.faults}
    assert any(operation.final for operation in unhealed.operations), "what can be read is still read back"


async def test_final_reads_that_hang_are_named_and_end_the_run(tmp_path, monkeypatch, capsys):
    async def hang(_):
        monkeypatch.setattr(waiting, "PROGRESS_INTERVAL_S", 0)
        await asyncio.Event().wait()

    monkeypatch.setattr(RegisterWorkload, "read_back", hang)
    monkeypatch.setattr(phases, "READ_BACK_TIMEOUT_S", 0.01)
    with pytest.raises(RecoveryError, match="the final reads of kv timed out"):
        await run_with_one_kill(FakeCluster(), CorrectStore(unknown=0), tmp_path / "history")
    assert "still waiting for the final reads of kv" in capsys.readouterr().out


# -- run directories --------------------------------------------------------------------------------------------------


def test_a_run_never_overwrites_another(tmp_path):
    first = create_run_directory(tmp_path / "run", "kill-1")
    assert create_run_directory(tmp_path / "run", "kill-1") == first, "an empty directory is reused"
    (first / "history.jsonl").touch()
    assert create_run_directory(tmp_path / "run", "kill-1") == tmp_path / "run-2"
