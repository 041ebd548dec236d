"""What makes a node believe that it was removed, or that its cluster was replaced."""

import pytest

from tenfold.cluster.security.certificates import create_authority
from tenfold.cluster.security.succession import URI_PREFIX, create_successor, is_replaced_by
from tenfold.cluster.security.token import hash_certificate
from tenfold.node.serve.removal import shows_removal
from tenfold.proto.gen.meta_pb2 import ShardMap


def map_of(epoch, *nodes, cluster_id=b"ours", removed=()):
    return ShardMap(cluster_id=cluster_id, epoch=epoch, members=[{"node": node} for node in nodes], removed=removed)


@pytest.mark.parametrize(
    ("own", "reported", "is_removed"),
    [
        pytest.param(map_of(0), map_of(6, "n1", removed=["n2"]), True, id="listed"),
        pytest.param(map_of(5, "n2"), map_of(900, "n1"), True, id="removed long ago"),
        pytest.param(map_of(5, "n2"), map_of(6, "n1", "n2"), False, id="still a member"),
        pytest.param(map_of(5, "n2"), map_of(4, "n1"), False, id="the peer is behind"),
        pytest.param(map_of(0), map_of(4, "n1"), False, id="joining"),
        pytest.param(map_of(5, "n2"), map_of(6, cluster_id=b"other", removed=["n2"]), False, id="another cluster"),
    ],
)
def test_only_a_committed_removal_counts(own, reported, is_removed):
    assert shows_removal("n2", own, reported) == is_removed


def test_only_a_successor_replaces_a_cluster():
    original = create_authority("1")
    second, sibling = create_successor(original, "2"), create_successor(original, "3")
    third = create_successor(second, "4")
    assert is_replaced_by(original, third.certificate) and is_replaced_by(second, third.certificate)
    unproven = create_authority("5", [f"{URI_PREFIX}{hash_certificate(second.certificate)}:{'0' * 64}"])
    assert not any(is_replaced_by(second, other.certificate) for other in (original, second, sibling, unproven))
    assert not is_replaced_by(second, b"no certificate")
