"""How `status` and `ring` present the nodes' replies, especially when some are missing."""

from dataclasses import replace

import pytest

from tenfold.client.cli.cluster import status_view as view
from tenfold.cluster.blobs.redundancy import UNRESTORABLE
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.local_cluster import NodeStatus
from tenfold.cluster.ring.shard_map import first_map
from tenfold.cluster.telemetry.shards import ShardRates
from tenfold.proto.gen import meta_pb2, node_pb2

MEMBERS = [(f"n{i}", f"127.0.0.1:{7000 + i}", "") for i in (1, 2, 3)]
MAP = first_map(bytes(16), MEMBERS, 1, 3)


def responding(node, *replicas, **fields):
    reply = node_pb2.StatusReply(node=node, replicas=replicas, resident_bytes=3 << 20, cpu_seconds=1.25, **fields)
    return NodeStatus(node, "", f"127.0.0.1:700{node[1]}", Condition.RUNNING, 100, reply)


def unresponsive(node, condition):
    return NodeStatus(node, "z", "127.0.0.1:7009", condition, None if condition is Condition.DOWN else 9, None)


def replica_status(role, applied, commit, **fields):
    return node_pb2.ReplicaStatus(
        **{"shard": 1, "role": role, "term": 4, "applied_index": applied, "commit_index": commit} | fields
    )


QUARANTINED = responding("n3", replica_status("quarantined", 0, 0, quarantine="crc of record 5"))


@pytest.mark.parametrize(
    ("statuses", "leader", "lags", "row"),
    [
        (
            [
                responding("n1", replica_status("leader", 95, 100)),
                responding("n2", replica_status("follower", 60, 90)),
                QUARANTINED,
            ],
            ("n1", 4, 95, 100),
            {"n1": 5, "n2": 40, "n3": 100},
            ["n1", "n1 n2 n3!", 95, 100],
        ),
        (
            [
                responding("n1", replica_status("leader", 7, 7)),
                unresponsive("n2", Condition.PAUSED),
                unresponsive("n3", Condition.DOWN),
            ],
            ("n1", 4, 7, 0),
            {"n1": 0, "n2": None, "n3": None},
            ["n1", "(n2) (n3) n1", 7, 0],
        ),
        (
            [responding("n1", replica_status("follower", 5, 9)), responding("n2", replica_status("candidate", 7, 7))],
            (None, None, None, None),
            {"n1": 4, "n2": 2, "n3": None},
            ["-", "(n3) n1 n2", "-", "-"],
        ),
    ],
)
def test_lag_is_measured_from_the_highest_commit_index_and_ignores_unresponsive_nodes(statuses, leader, lags, row):
    meta, shard = view.ring_documents(MAP, statuses, ShardRates())
    assert meta["leader"] is None and meta["applied_index"] is None and meta["lag"] is None
    assert (shard["leader"], shard["term"], shard["applied_index"], shard["lag"]) == leader
    assert {replica["node"]: replica["lag"] for replica in shard["replicas"]} == lags
    _, _, leader_cell, replicas, *rest, _ = view.ring_row(shard)
    assert [leader_cell, " ".join(sorted(str(replicas).split())), *rest] == row


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        (
            responding("n1", replica_status("leader", 1, 1)),
            {"leads": 1, "replicas": 1, "memory": "3.0 MiB", "trouble": ""},
        ),
        (QUARANTINED, {"trouble": "1 quarantined: crc of record 5"}),
        (
            responding(
                "n1", *(replica_status("quarantined", 0, 0, shard=shard, quarantine="gone") for shard in (0, 1))
            ),
            {"trouble": "meta, 1 quarantined: gone"},
        ),
        (
            responding(
                "n1", *(replica_status("leader", 1, 1, shard=shard, unusable="layer 'a': no") for shard in (1, 2))
            ),
            {"trouble": "1, 2: layer 'a': no"},
        ),
        (responding("n1", counters={"disk_full": 1}), {"trouble": view.DISK_FULL}),
        (responding("n1", clock_trouble="its clock is ahead"), {"trouble": "its clock is ahead"}),
        (unresponsive("n2", Condition.DOWN), {"state": "down", "pid": "-", "leads": "-", "trouble": ""}),
        (unresponsive("n2", Condition.PAUSED), {"state": "paused", "pid": 9, "trouble": ""}),
        (unresponsive("n2", Condition.RUNNING), {"replicas": "-", "state": "unresponsive"}),
        (replace(unresponsive("n2", Condition.DOWN), trouble="node: no state"), {"trouble": "node: no state"}),
    ],
)
def test_a_row_of_status_has_a_cell_for_every_column(status, expected):
    """The row shows both the node's membership state and the state of its process."""
    row = dict(zip(view.STATUS_COLUMNS, view.status_row(status, "suspect"), strict=True))
    assert row | expected == row and row["member"] == "suspect" == view.node_document(status, "suspect")["member"]
    assert ("replicas" in view.node_document(status)) == (status.reply is not None)


def test_learners_and_leaving_replicas_are_marked_and_matched_by_id():
    """n1 holds both a leaving replica and its successor, which is already quarantined."""
    shard_map = first_map(bytes(16), MEMBERS, 1, 3)
    shard_map.members[2].state = meta_pb2.Member.LEAVING
    assert view.member_states(shard_map) == {"n1": "up", "n2": "up", "n3": "leaving"}
    row = shard_map.shards[1]
    first = next(replica for replica in row.replicas if replica.node == "n1")
    first.stage = meta_pb2.Replica.LEAVING
    row.replicas.add(id=9, node="n1", stage=meta_pb2.Replica.LEARNER)
    both = (
        replica_status("leader", 8, 9, replica=first.id),
        replica_status("quarantined", 0, 0, replica=9, quarantine="torn"),
    )
    shard = view.ring_documents(shard_map, [responding("n1", *both)], ShardRates())[1]
    stages_and_roles = [(replica["stage"], replica["role"]) for replica in shard["replicas"] if replica["node"] == "n1"]
    assert stages_and_roles == [("leaving", "leader"), ("learner", "quarantined")] and shard["preferred_leader"] != "n1"
    assert {"-n1", "+n1!"} <= set(str(view.ring_row(shard)[3]).split())


def test_moves_are_reported():
    move = node_pb2.Move(shard=4, to="n4", why="rebalance", **{"from": "n1"})
    addition = node_pb2.Move(to="n5", why="meta")
    driver = node_pb2.DriverStatusReply(moving=[move], waiting=[addition], rebalancing=True, stuck="n9 is away")
    assert view.moves_document(driver) == {
        "rebalancing": True,
        "moving": [{"shard": 4, "from": "n1", "to": "n4", "why": "rebalance"}],
        "waiting": [{"shard": 0, "from": None, "to": "n5", "why": "meta"}],
        "stuck": "n9 is away",
    }
    assert view.moves_text(driver) == [
        "1 replica moving, 1 waiting: shard 4 n1 -> n4 (rebalance)",
        "replica moves are blocked: n9 is away",
    ]
    assert view.move_row(addition) == ["meta", "-", "n5", "meta"]
    assert view.moves_text(node_pb2.DriverStatusReply()) == []
    assert view.moves_document(None)["moving"] is None and view.moves_text(None)


def test_an_empty_node_gets_a_hint_to_rebalance():
    """Its replicas were rebuilt elsewhere meanwhile, and no repair brings them back."""
    shard_map, idle = first_map(bytes(16), MEMBERS, 4, 3), node_pb2.DriverStatusReply()
    assert view.idle_text(shard_map, idle) == []
    shard_map.members.add(node="n4", address="h:4")
    assert view.idle_text(shard_map, idle) == ["n4 holds no replicas; run `tenfold rebalance` to move some there"]
    for busy in (node_pb2.DriverStatusReply(rebalancing=True), None):
        assert view.idle_text(shard_map, busy) == []
    shard_map.members[3].state = meta_pb2.Member.DOWN
    assert view.idle_text(shard_map, idle) == []
    full = first_map(bytes(16), MEMBERS, 1, 1)
    assert view.idle_text(full, idle) == [], "the only replicas are already spread evenly over other nodes"


def test_an_unreadable_object_is_not_said_to_have_reduced_redundancy():
    reasons = {"n3 does not answer": 2, "unreadable without n3, n4": 1, UNRESTORABLE: 3}
    statuses = [responding("n1", degraded_objects=reasons)]
    assert view.degraded_objects_text(statuses) == [
        "2 objects with reduced redundancy: n3 does not answer",
        f"3 objects are unreadable: {UNRESTORABLE}",
        "1 object is unreadable without n3, n4",
    ]
    assert view.degraded_objects_document(statuses) == {
        "count": 6,
        "reasons": reasons,
        "unreadable": 4,
        "unaudited_shards": [],
    }


@pytest.mark.parametrize(
    ("count", "expected"),
    [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (5 << 30, "5.0 GiB"), (9 << 50, "9216.0 TiB")],
)
def test_sizes_use_binary_units(count, expected):
    assert view.format_size(count) == expected


def test_a_replica_that_catches_up_is_shown_at_its_own_node_as_its_current_leader_reports_it():
    def leader(shard, phase, slows_writes=False, **fields):
        progress = [node_pb2.PeerProgress(node="n3", catch_up=phase, slows_writes=slows_writes)]
        return replica_status("leader", 9, 9, shard=shard, progress=progress, **fields)

    cluster = [
        responding("n1", leader(1, "snapshot", True), leader(2, "waiting"), leader(3, "waiting"), leader(4, "")),
        responding("n2", leader(4, "stuck", term=3)),
        responding("n3"),
    ]
    assert [view.status_row(status, None, cluster)[-1] for status in cluster] == [
        "",
        "",
        "1: catching up from a snapshot (writes are slowed); 2, 3: waiting for a snapshot",
    ]
    assert view.node_document(cluster[2], None, cluster)["catching_up"]["1"] == {
        "phase": "snapshot",
        "slows_writes": True,
    }


@pytest.mark.parametrize(("replicas", "warnings"), [(1, 0), (2, 0), (3, 0), (4, 1)])
def test_zones_are_not_blamed_for_a_factor_without_redundancy(replicas, warnings):
    members = [(f"n{number}", f"n{number}:1", zone) for number, zone in enumerate("abca", 1)]
    assert len(view.zones_text(first_map(bytes(16), members, 2, replicas))) == warnings
