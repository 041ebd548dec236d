"""The rules that decide which replica is copied, whether a copy is complete, and where a restored cluster continues."""

import pytest

from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.local.shard_survey import ShardSurvey, SurvivingReplica
from tenfold.cluster.raft.configuration import Configuration
from tenfold.cluster.topology import parse_topology
from tenfold.node.backup.file_format import Manifest
from tenfold.node.backup.freeze import find_current_leader
from tenfold.node.backup.restore import NewSize, plan_cluster
from tenfold.node.backup.seed import INDEX_EPOCH_S, restored_index
from tenfold.node.engines.cache.memory.memcached import cas_tokens
from tenfold.proto.gen.backup_pb2 import FreezeReply, FrozenReplica
from tests.cluster.ring.map_helpers import leader_counts, loads


def frozen(replica, term, *, leading=False, voters=(1, 2, 3), outgoing=()):
    fields = {"replica": replica, "term": term, "leading": leading, "voters": voters, "outgoing": outgoing}
    return FreezeReply(replicas=[FrozenReplica(shard=1, **fields)])


def test_a_deposed_leader_is_not_copied():
    replies = {"n1": frozen(1, 4, leading=True), "n2": frozen(2, 5, leading=True), "n3": frozen(3, 5)}
    assert find_current_leader(1, replies).node == "n2"


@pytest.mark.parametrize(
    "replies",
    [
        {"n1": frozen(1, 4, leading=True)},
        {"n1": frozen(1, 4, leading=True), "n2": frozen(2, 5)},
        {"n1": frozen(1, 4), "n2": frozen(2, 4)},
        {"n1": frozen(1, 4, leading=True, outgoing=(1, 4, 5)), "n2": frozen(2, 4)},
    ],
    ids=["alone", "a voter has moved on", "no leader", "no majority of the outgoing voters"],
)
def test_a_shard_is_not_copied_if_an_unreachable_node_may_have_later_writes(replies):
    with pytest.raises(TenfoldError, match="shard 1 has no leader"):
        find_current_leader(1, replies)


def test_a_second_restore_of_one_backup_starts_above_what_the_first_can_have_issued():
    now_s = INDEX_EPOCH_S + 300 * 86_400
    entries_per_s = 20_000
    assert restored_index(500, now_s + 60) > restored_index(500, now_s) + 60 * entries_per_s
    assert restored_index(500, now_s + 100 * 365 * 86_400) < 2**53


def test_so_does_a_second_restore_from_a_cluster_that_was_itself_just_restored():
    now_s = INDEX_EPOCH_S + 300 * 86_400
    index = restored_index(500, now_s) + 500
    assert restored_index(index, now_s + 120) > restored_index(index, now_s + 60) + 60 * 20_000


def test_the_index_jumps_even_if_the_clock_is_wrong():
    assert restored_index(10**12, now_s=0) > 10**12 + 10**9


def survivor(replica, term, index, *, intact=True):
    return SurvivingReplica(f"n{replica}", 1, replica, term, index, Configuration((1, 2, 3)), intact)


def test_the_log_with_the_later_term_is_newer_than_a_longer_one():
    assert ShardSurvey(1, [survivor(1, 3, 90), survivor(2, 4, 80)]).kept.node == "n2"


def test_a_quarantined_replica_does_not_count_towards_a_majority():
    assert ShardSurvey(1, [survivor(1, 3, 90), survivor(2, 3, 80)]).has_majority
    assert not ShardSurvey(1, [survivor(1, 3, 90), survivor(2, 3, 80, intact=False)]).has_majority
    assert not ShardSurvey(1, []).has_majority


def test_a_quarantined_replica_that_is_up_to_date_does_not_hide_a_majority():
    quarantined = SurvivingReplica("n1", 1, 1, 3, 90, Configuration(voters=()), intact=False)
    assert ShardSurvey(1, [quarantined, survivor(2, 3, 90), survivor(3, 3, 90)]).has_majority


@pytest.mark.parametrize(
    ("original_nodes", "original_replicas", "nodes", "replicas"),
    [(5, 3, None, 3), (5, 3, 1, 1), (1, 1, 5, 3), (3, 1, None, 1), (5, 5, 7, 5)],
)
def test_the_default_replication_factor_follows_the_number_of_nodes(original_nodes, original_replicas, nodes, replicas):
    manifest = Manifest(1, "00" * 16, 4, original_replicas, [""] * original_nodes, None, 1, None)
    assert plan_cluster(manifest, NewSize(nodes)).replication_factor == replicas


@pytest.mark.parametrize(
    ("size", "zone_rtt", "leaders"),
    [
        (NewSize(), "a:b=10ms,a:c=20ms", "c"),
        (NewSize(nodes=2), "a:b=10ms,a:c=20ms", None),
        (NewSize(zones=["a", "b", "d"]), "a:b=10ms", None),
    ],
)
def test_a_restored_cluster_keeps_the_timeout_and_the_settings_of_the_zones_that_it_has(size, zone_rtt, leaders):
    zones = ["a", "b", "c"]
    topology = parse_topology(zones, "a:b=10ms,a:c=20ms", "c", "2s")
    manifest = Manifest(1, "00" * 16, 4, 3, zones, None, 1, None, topology=topology)
    assert plan_cluster(manifest, size).founding_topology == parse_topology(zones, zone_rtt, leaders, "2s")


def test_two_restored_clusters_in_the_same_term_issue_different_cas_tokens():
    first, second, last = (next(cas_tokens(1003, 2, 12, salt)) for salt in (5, 10**18, 2**62 - 1))
    assert abs(first - second) > 10**6
    assert first % 12 == second % 12 and max(first, second, last) < next(cas_tokens(1004, 1, 12)) - 2**40


def test_a_restored_cluster_is_even_although_it_keeps_the_old_defaults():
    cluster = plan_cluster(Manifest(1, "00" * 16, 12, 3, [""] * 3, None, 0, None), NewSize(6))
    first_map = cluster.first_map()
    assert set(loads(first_map).values()) == {6} and set(leader_counts(first_map).values()) == {2}
    assert cluster.defaults == 0
