"""Finds network partitions from what the nodes themselves report.

A node has *lost* a peer if it has had no contact with it for a while. That alone does not say whether the peer is down,
paused or beyond a partition. The link between two nodes is *broken* if both still answer, and each has lost the other.

A node is *cut off* if it reaches no majority of the nodes, and is worse off than the other end of a broken link. The
reports cannot always tell: once the third of three nodes is down, a partition looks the same from both sides. A caller
that knows which nodes a fault has *isolated* can decide such a tie. Otherwise only the link is named.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from tenfold.cluster.raft.quorum import majority

type LostPeers = Mapping[str, Collection[str]]
"""The peers that each answering node has lost."""


class Contact(NamedTuple):
    """The partitions of a cluster. Each broken link is in either `cut_off` or `broken_links`."""

    lost_peers: LostPeers
    cut_off: Mapping[str, list[str]]
    """Each node that is cut off, with the answering nodes that it is cut off from."""
    broken_links: Mapping[str, list[str]]
    """The other ends of each node's broken links, if neither end is cut off."""

    def is_broken(self, node: str, peer: str) -> bool:
        return _is_broken(self.lost_peers, node, peer)


FULL_CONTACT = Contact({}, {}, {})


def assess_contact(lost_peers: LostPeers, isolated: Collection[str] = ()) -> Contact:
    """Return the nodes that are cut off, and the remaining broken links."""
    handicaps = _find_handicaps(lost_peers, isolated)
    beyond = _find_other_ends(lost_peers)
    cut_off = {
        node: peers
        for node, peers in beyond.items()
        if handicaps[node].lacks_majority and any(handicaps[peer] < handicaps[node] for peer in peers)
    }
    links = {node: [peer for peer in peers if peer not in cut_off] for node, peers in beyond.items()}
    return Contact(lost_peers, cut_off, {node: peers for node, peers in links.items() if peers and node not in cut_off})


def find_separated(lost_peers: LostPeers, isolated: Collection[str] = ()) -> dict[str, list[str]]:
    """Return the end of each broken link that is worse off, or both in a tie, with the other ends of its broken links.

    This is for explaining why a shard has no majority, for which even a single link may be to blame.
    """
    handicaps = _find_handicaps(lost_peers, isolated)
    return {
        node: peers
        for node, peers in _find_other_ends(lost_peers).items()
        if any(handicaps[peer] <= handicaps[node] for peer in peers)
    }


class _Handicap(NamedTuple):
    """Of two nodes, the one with the greater handicap is worse off."""

    lacks_majority: bool
    is_isolated: bool
    lost_count: int


def _find_handicaps(lost_peers: LostPeers, isolated: Collection[str]) -> dict[str, _Handicap]:
    node_count = len(set(lost_peers).union(*lost_peers.values()))
    return {
        node: _Handicap(node_count - len(lost) < majority(node_count), node in isolated, len(lost))
        for node, lost in lost_peers.items()
    }


def _find_other_ends(lost_peers: LostPeers) -> dict[str, list[str]]:
    return {node: [peer for peer in lost_peers if _is_broken(lost_peers, node, peer)] for node in lost_peers}


def _is_broken(lost_peers: LostPeers, node: str, peer: str) -> bool:
    return peer in lost_peers.get(node, ()) and node in lost_peers.get(peer, ())
