"""The number of rounds, and steps that fail or hang. The effects of rounds are tested on real nodes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from tenfold.chaos.base.convergence import NodeCrashed, RecoveryError
from tenfold.chaos.nemesis.faults import outages, process
from tenfold.chaos.nemesis.faults.process import RollingRestarts
from tenfold.chaos.nemesis.schedules.rounds import FaultRounds
from tenfold.chaos.selftest.history import Recorder, make_header, read_history
from tenfold.cluster.errors import Code, TenfoldError
from tenfold.cluster.faults.rule import Rule
from tenfold.cluster.local.rolling import Restarted
from tests.chaos.nemesis.fake_cluster import FakeCluster
from tests.client import virtual_time


class Cluster:
    nodes = ("n1", "n2")
    bad = ""

    async def rolling_restart(self, node: str) -> Restarted:
        await asyncio.sleep(60.0 if self.bad == "hangs" else 0.01)
        if self.bad:
            raise TenfoldError(Code.UNAVAILABLE, "no port")
        return Restarted([node], [node] if node == "n2" else [])


def run(cluster: Any, path: Path, duration_s: float, count: int = 0) -> list[str]:
    progress: list[str] = []
    with Recorder(path, make_header(1, {}, {})) as recorder:
        virtual_time.run(RollingRestarts(cluster, recorder, 1, progress.append).run(duration_s, count))
    return progress


@pytest.mark.parametrize(("duration_s", "count"), [(0.05, 0), (60.0, 3)])
def test_rounds_run_for_the_requested_duration_or_count(tmp_path: Path, duration_s: float, count: int) -> None:
    progress = run(Cluster(), tmp_path / "h", duration_s, count)
    restarted = [event.node for event in read_history(tmp_path / "h").faults if event.type == "ok"]
    assert restarted == ["n1", "n2"] * 3
    assert "n2 did not stop in time and was killed" in progress


@pytest.mark.parametrize(("bad", "reason"), [("refuses", "no port"), ("hangs", "did not finish within 0.05 s")])
def test_a_step_that_fails_or_hangs_is_raised_and_recorded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, bad: str, reason: str
) -> None:
    monkeypatch.setattr(process, "STEP_TIMEOUT_S", 0.05)
    monkeypatch.setattr(Cluster, "bad", bad)
    with pytest.raises(RecoveryError, match=f"of n1 failed: {reason}"):
        run(Cluster(), tmp_path / "h", 0.0)
    assert read_history(tmp_path / "h").faults[-1].type == "fail"


@pytest.mark.parametrize(
    ("is_brief", "replicas", "expected"),
    [
        (False, 3, [("n1",), ("n2",), "no leader", "elected", "exercised", ("n3",)]),
        (False, 1, [("n1",), ("n2", "n3")]),
        (True, 3, [("n1", "n2", "n3")]),
    ],
)
def test_after_all_nodes_were_down_a_majority_serves_alone_unless_the_run_is_brief(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_brief: bool, replicas: int, expected: list[object]
) -> None:
    steps: list[object] = []

    async def leaders() -> dict[int, str]:
        steps.append("elected" if "no leader" in steps else "no leader")
        return {0: "n1", 1: "n1"} if "elected" in steps else {0: "n1"}

    monkeypatch.setattr(FaultRounds, "_wait_until_converged", AsyncMock())
    cluster = AsyncMock(nodes=["n1", "n2", "n3"], settings=Mock(replication_factor=replicas), leaders=leaders)
    cluster.shard_map = FakeCluster(shards=1).shard_map
    cluster.restart.side_effect = lambda *nodes, wait: steps.append(nodes)
    with Recorder(tmp_path / "h", make_header(1, {}, {})) as recorder:
        rounds = outages.MassKills(cluster, recorder)
        rounds.is_brief = is_brief
        rounds.exercise = AsyncMock(side_effect=lambda: steps.append("exercised"))
        virtual_time.run(rounds.run(0.0))
    assert steps == expected


def test_the_first_power_cut_meets_slow_syncs_and_the_old_leader_returns_after_the_election(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[object] = []

    @asynccontextmanager
    async def add_rule(rule: Rule) -> AsyncIterator[None]:
        steps.append((rule.kind, rule.nodes))
        yield

    async def leaders() -> dict[int, str]:
        if ("n3",) not in steps:
            return {1: "n2"}
        steps.append("elected")
        return {1: "n3"}

    async def cut_power(*_: object) -> int:
        steps.append("cut")
        return 0

    monkeypatch.setattr(FaultRounds, "_wait_until_converged", AsyncMock())
    monkeypatch.setattr(FaultRounds, "_wait_for_leaders", AsyncMock())
    monkeypatch.setattr(outages, "cut_power", cut_power)
    monkeypatch.setattr(outages.PowerCuts, "_nodes_sync", True)
    cluster = AsyncMock(nodes=["n1", "n2", "n3"], launcher=Mock(), leaders=leaders, faults=Mock(add=add_rule))
    cluster.shard_map = FakeCluster().shard_map
    cluster.restart.side_effect = lambda *nodes, wait: steps.append(nodes)
    with Recorder(tmp_path / "h", make_header(1, {}, {})) as recorder:
        rounds = outages.PowerCuts(cluster, recorder)
        rounds.pending_sync_probes = AsyncMock(wanted_shards=[1])
        virtual_time.run(rounds.run(0.0, rounds=2))
    assert steps[:-1] == [("slow-disk", ("n1", "n3")), "cut", ("n1",), ("n3",), "elected", ("n2",), "cut"]
    restarts = [(event.type, event.node) for event in read_history(tmp_path / "h").faults if event.f == "restart"]
    assert restarts[2:6] == [("ok", "n1"), ("ok", "n3"), ("invoke", "n2"), ("ok", "n2")], "only n2 counts as down"


def test_a_round_does_not_wait_for_a_node_that_has_crashed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outages.MassKills, "_kill_and_restart", AsyncMock())
    cluster: Any = FakeCluster()
    cluster.up.discard("n4")
    with Recorder(tmp_path / "h", make_header(1, {}, {})) as recorder, pytest.raises(NodeCrashed, match="n4"):
        rounds = outages.MassKills(cluster, recorder)
        rounds.crashed_nodes = {"n4"}
        virtual_time.run(rounds.run(0.0))
