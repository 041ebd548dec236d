"""Nodes that join, leave and move: the configuration oracle and the check for unfinished placement."""

import pytest

from tenfold.chaos.selftest.sim.cluster import Termination
from tenfold.chaos.selftest.sim.faults.schedule import GROUPS, draw_schedule, expand_groups
from tenfold.chaos.selftest.sim.faults.toolkit import Fault
from tenfold.chaos.selftest.sim.oracles.configurations import quorums_intersect
from tenfold.chaos.selftest.sim.oracles.placement import describe_pending_placement
from tenfold.chaos.selftest.sim.run import Options, Run
from tenfold.cluster.raft.configuration import Configuration
from tenfold.node.placement.local_shards import LocalShards
from tenfold.proto.gen.meta_pb2 import Member, Replica
from tests.chaos.selftest.sim.seeds import run_passing_seed
from tests.cluster.ring.map_helpers import join, new_map

OLD = Configuration((1, 2, 3))
JOINT = Configuration((1, 2, 4), (), (1, 2, 3))


@pytest.mark.parametrize(
    ("old", "new", "intersect"),
    [
        (OLD, Configuration((1, 2, 3), (4,)), True),
        (OLD, JOINT, True),
        (JOINT, JOINT.left(), True),
        (OLD, Configuration((1, 2)), True),
        (OLD, JOINT.left(), False),
        (Configuration((1, 2)), Configuration((1, 2, 3, 4, 5)), False),
        (Configuration((1, 2, 4, 5), (), (1, 2, 3)), Configuration((3, 4, 5)), False),
    ],
)
def test_quorums_intersect_only_for_safe_changes(old, new, intersect):
    assert quorums_intersect(old, new) is quorums_intersect(new, old) is intersect


def test_pending_placement_work_is_described():
    assert describe_pending_placement(new_map(3)) == describe_pending_placement(new_map(5)) == ""
    moving = new_map(3)
    moving.shards[1].replicas[0].stage = Replica.LEAVING
    assert describe_pending_placement(moving).startswith("a replica of shard 1 is still moving: leaving on n")
    rebalancing = new_map(3)
    rebalancing.rebalancing = True
    assert "rebalance" in describe_pending_placement(rebalancing)
    grown = new_map(3)
    for name in ("x", "y"):
        join(grown, name)
    assert "moves have not begun" in describe_pending_placement(grown)


def test_the_metadata_shard_size_is_checked_independently_of_the_planner(monkeypatch):
    """A planner with the wrong size plans no moves."""
    monkeypatch.setattr("tenfold.cluster.ring.placement.meta_size", lambda may_hold, awaited: 3)
    grown = new_map(3)
    for name in ("x", "y"):
        join(grown, name)
    assert "the metadata shard has 3 voters of 5 members" in describe_pending_placement(grown)
    grown.members[0].state = Member.LEAVING
    assert "meta" not in describe_pending_placement(grown)


def test_scheduling_at_change_faults_moves_no_other_fault():
    kinds = expand_groups(("usual", "members"))
    for seed in range(1, 20):
        drawn = draw_schedule(seed, 20.0, kinds)
        others = draw_schedule(seed, 20.0, tuple(kind for kind in kinds if kind != "at-change"))
        assert [fault for fault in drawn if fault.kind != "at-change"] == others
        assert len(drawn) > len(others)
    assert "at-change" not in GROUPS["usual"]


@pytest.mark.long
def test_oracles_stop_watching_a_dropped_replica(monkeypatch):
    """Its node keeps running, and the oracles keep watching that node's other replicas."""
    dropped = []
    close, settle = LocalShards._close, Run._settle

    def record_and_close(shards, shard):
        dropped.append((shard, shards.replica_of(shard)))
        close(shards, shard)

    async def settle_and_check(run):
        await settle(run)
        oracles = run.cluster.oracles
        assert dropped and not any(oracles.logs.running_replica(*key) for key in dropped)
        assert set(oracles._watched) == {
            replica for node in oracles.nodes.values() for replica in node.shards.replicas.values()
        }

    monkeypatch.setattr(LocalShards, "_close", record_and_close)
    monkeypatch.setattr(Run, "_settle", settle_and_check)
    run_passing_seed(3, 2.0, Fault(1.0, "drain", 0.0, (0.0, 0.0, 0.0)), nodes=4, shards=2, shipped_limits=True)


def test_host_names_of_departed_nodes_resolve_to_remaining_nodes():
    cluster = Run(Options(seed=1, nodes=3, schedule=())).cluster
    del cluster.hosts["n1"], cluster.hosts["n2"]
    for name in cluster.hosts:
        cluster.change_address(name)
    cluster.publish_addresses()
    assert len(cluster.network.names) == 3 and set(cluster.network.names.values()) == {cluster.hosts["n3"].address}


@pytest.mark.long
def test_the_newest_map_is_known_when_all_nodes_end_at_once(monkeypatch):
    """The map determines which nodes form a quorum."""
    epochs = []
    reduce_to_quorum = Run._reduce_to_minimal_quorum

    def cut_all_power_first(run):
        cluster = run.cluster
        newest = max(host.node.map.current.epoch for host in cluster.hosts.values() if host.node is not None)
        cluster._newest_map = None  # as if the map had never been read
        for name in cluster.hosts:
            cluster.terminate(name, Termination.POWER)
        epochs.append((newest, cluster.shard_map().epoch))
        return reduce_to_quorum(run)

    monkeypatch.setattr(Run, "_reduce_to_minimal_quorum", cut_all_power_first)
    run_passing_seed(1, 2.0, nodes=3, shards=1, shipped_limits=True)
    assert epochs and all(newest == remembered for newest, remembered in epochs)


@pytest.mark.parametrize(("draws", "replicas"), [((0.9,), 5), ((0.9, 0.0), 3)])
def test_the_replication_factor_changes_while_nodes_lose_power(draws, replicas):
    faults = []
    for at_s, draw in zip((1.5, 4.5), draws, strict=False):
        faults += [Fault(at_s, "replicas", 0.0, (draw, 0.0, 0.0)), Fault(at_s + 0.3, "power", 0.3, (draw, 0.5, 0.5))]
    run, _ = run_passing_seed(1, faults[-1].at_s + 0.5, *faults, nodes=5, shards=1, shipped_limits=True)
    assert len(run.cluster.shard_map().shards[1].replicas) == replicas
