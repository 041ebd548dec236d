"""Progress reports of a rebalance, with the real planner and driver decisions on a model cluster."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tenfold.cluster.errors import Code
from tenfold.cluster.limits import DEFAULT
from tenfold.cluster.local import move_waiter
from tenfold.cluster.local.members import MemberOperations
from tenfold.cluster.local.moves import move_source, move_text
from tenfold.cluster.membership.state import MemberState
from tenfold.cluster.ring.placement import Planner, moves_in_progress
from tenfold.proto.gen import meta_pb2, node_pb2
from tests.node.placement.driver_model import ModelCluster
from tests.node.placement.planner_rounds import START_REBALANCE, apply_decision, decide_round
from tests.refused import refused

LIMITS = replace(DEFAULT, nodes_max=9)


def encode_moves(moves):
    return [node_pb2.Move(shard=move.shard, to=move.to, why=move.reason, **{"from": move.source}) for move in moves]


class ModelOperations(MemberOperations):
    """Each status request runs one driver round and advances half of the groups.

    `planned` and `reports` record what the `begin` and `progress` callbacks receive.
    """

    def __init__(self, model, on_round=lambda rounds: None):
        super().__init__(SimpleNamespace(running_addresses=list), SimpleNamespace(statuses=AsyncMock(return_value={})))
        self.model, self._on_round, self._rounds = model, on_round, 0
        self._admin = SimpleNamespace(call=self._call)
        self.planned = []
        self.reports = []

    async def rebalance_and_record(self):
        return await self.rebalance(
            lambda done, total, activity: self.reports.append((done, total)), self.planned.extend
        )

    async def shard_map(self):
        return meta_pb2.ShardMap.FromString(self.model.map.SerializeToString())

    async def _call(self, method, request, timeout_s=0):
        plan = Planner().plan(self.model.map, rebalance=True)
        if method == "Rebalance":
            if plan.moves:
                self.model.command(START_REBALANCE)
            return node_pb2.RebalanceReply(moves=encode_moves(plan.moves))
        if self.model.map.rebalancing:
            self._advance()
        shard_map = self.model.map
        return node_pb2.DriverStatusReply(
            epoch=shard_map.epoch,
            moving=encode_moves(moves_in_progress(shard_map)),
            waiting=encode_moves(Planner().plan(shard_map).moves),
            rebalancing=shard_map.rebalancing,
        )

    def _advance(self):
        self._rounds += 1
        self._on_round(self._rounds)
        apply_decision(self.model, decide_round(self.model))
        for shard in range(self._rounds % 2, len(self.model.groups), 2):
            for _ in range(6):
                self.model.reconcile(shard)
                self.model.catch_up(shard)


def cluster_with_new_nodes(nodes, shards):
    """Return a model cluster with two additional empty members."""
    model = ModelCluster(nodes, shards, 3, LIMITS)
    for number in (1, 2):
        model.join(f"n{nodes + number}")
        model.detect(f"n{nodes + number}")
    return model


@pytest.fixture(autouse=True)
def no_poll_delay(monkeypatch):
    monkeypatch.setattr(move_waiter, "POLL_S", 0)


def holders(shard_map):
    return {(shard.id, replica.node) for shard in shard_map.shards for replica in shard.replicas}


@pytest.mark.long
@pytest.mark.parametrize("nodes", [3, 4, 5])
async def test_moves_that_differ_from_the_first_plan_are_all_counted(nodes):
    differ = 0
    for shards in (6, 15, 24):
        operations = ModelOperations(cluster_with_new_nodes(nodes, shards))
        before = holders(operations.model.map)
        # Moves that are already in progress count too. Here the metadata shard is growing to five replicas.
        apply_decision(operations.model, decide_round(operations.model))
        moved = await operations.rebalance_and_record()
        after, reports = holders(operations.model.map), operations.reports
        assert {(move.shard, move.to) for move in moved} == after - before
        assert {(move.shard, move_source(move)) for move in moved if move_source(move)} == before - after
        assert reports[-1] == (len(moved), len(moved)) and len(moved) == len(operations.planned)
        assert {total for _, total in reports} == {len(moved)} and reports == sorted(reports)
        differ += sorted(map(move_text, moved)) != sorted(map(move_text, operations.planned))
    assert differ, "else this shows nothing"


async def test_progress_never_goes_backwards_when_a_member_dies():
    """The replicas that the member had received must move again."""

    def on_round(rounds):
        if rounds == 6:
            assert operations.reports[-1][0] > 1 and operations.model.kill("n6")
            for state in (MemberState.SUSPECT, MemberState.DOWN):
                operations.model.state("n6", state)

    operations = ModelOperations(cluster_with_new_nodes(5, 12), on_round)
    with refused(Code.UNAVAILABLE, r"^\d+ replicas moved; n6 is down, so these did not move: "):
        await operations.rebalance_and_record()
    done = [done for done, _ in operations.reports]
    assert done == sorted(done) and all(done <= total for done, total in operations.reports)
    assert operations.reports[-1][0] == operations.reports[-1][1] > len(operations.planned) / 2


async def test_a_rebalance_without_moves_reports_no_progress():
    operations = ModelOperations(ModelCluster(3, 6, 3, LIMITS))
    assert (
        await operations.rebalance_and_record()
        == await operations.rebalance()
        == operations.planned
        == operations.reports
        == []
    )
