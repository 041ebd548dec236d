"""Says whether a shard has a majority, and on which replicas it cannot count. `chaos watch` and the reports share this.

A node *can lead* if it has not failed, and forms a majority with the working voters that it is linked to. A shard has a
majority if any node can lead. A working voter that cannot lead because of broken links is *cut off*. If no node can
lead, that would describe both sides of a partition, so `cluster/membership/contact.py` chooses the side.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from tenfold.chaos.selftest.checkers.node_health import VoterSets, is_majority
from tenfold.cluster.membership.contact import find_separated


class ShardHealth(NamedTuple):
    has_majority: bool
    troubles: dict[str, str]
    """What is wrong with each voter that cannot lead, in the caller's words."""


def assess_shard(
    voter_sets: VoterSets,
    failures: Mapping[str, str],
    lost_peers: Mapping[str, Collection[str]],
    cut_off_text: str,
    isolated: Collection[str] = (),
) -> ShardHealth:
    """Return the health of a shard. `failures` describes the failed nodes, and `cut_off_text` one that is cut off.

    `lost_peers` has, for each running node, the nodes that it cannot reach. A link is broken if both ends list it.
    `isolated` has the targets of partitions, which are blamed if both sides are equally badly off.
    """
    voters = sorted({voter for voters in voter_sets for voter in voters}, key=lambda node: (len(node), node))
    working = {voter for voter in voters if voter not in failures}
    reachable = {
        node: {peer for peer in working if peer not in lost_peers.get(node, ()) or node not in lost_peers.get(peer, ())}
        for node in working
    }
    possible_leaders = {node for node in working if is_majority(reachable[node], voter_sets)}
    cut_off = {node for node in working - possible_leaders if reachable[node] != working}
    if not possible_leaders:
        cut_off &= find_separated(lost_peers, isolated).keys()
    troubles = {node: failures.get(node, cut_off_text) for node in voters if node in failures or node in cut_off}
    return ShardHealth(bool(possible_leaders), troubles)
