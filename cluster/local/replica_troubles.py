"""Says which replicas are of no use to their shards, and why. Nothing here does any I/O.

A replica's *trouble* is what follows its node's name in a sentence, such as "is down". It rests on the state of the
node's process and on the nodes' replies. cluster/membership/contact.py decides which nodes are cut off.
"""

from collections.abc import Sequence

from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.membership.contact import FULL_CONTACT, Contact
from tenfold.cluster.membership.health import reaches_majority
from tenfold.proto.gen import meta_pb2

CUT_OFF = "is cut off"
SILENT = "does not respond"
UNHEALTHY = "is unhealthy"
MAY_VOTE = ("", SILENT, UNHEALTHY)


def replica_troubles(
    shard_map: meta_pb2.ShardMap, statuses: Sequence[NodeStatus], contact: Contact
) -> dict[int, dict[str, str]]:
    """Return, for each shard, the trouble of each replica that has any, by node."""
    by_node = {status.node: status for status in statuses}
    troubles: dict[int, dict[str, str]] = {}
    for shard in shard_map.shards:
        nodes = sorted({replica.node for replica in shard.replicas})
        troubles[shard.id] = {}
        for node in nodes:
            if any(peer in nodes for peer in contact.cut_off.get(node, ())):
                troubles[shard.id][node] = CUT_OFF
            elif trouble := _find_trouble(by_node.get(node), shard.id):
                troubles[shard.id][node] = trouble
            elif beyond := [peer for peer in contact.broken_links.get(node, ()) if peer in nodes]:
                troubles[shard.id][node] = f"cannot reach {join_names(beyond)}"
    return troubles


def _find_trouble(status: NodeStatus | None, shard: int) -> str:
    if status is None:
        return SILENT
    if status.reply is None:  # On several hosts, only its silence is known of a node that counts as down.
        return SILENT if status.condition is Condition.RUNNING or status.trouble else f"is {status.condition}"
    if any(replica.shard == shard and replica.quarantine for replica in status.reply.replicas):
        return "is quarantined"
    return UNHEALTHY if status.reply.trouble else ""


def find_possible_leaders(
    shard_map: meta_pb2.ShardMap, statuses: Sequence[NodeStatus], contact: Contact = FULL_CONTACT
) -> dict[int, set[str]]:
    """Return, for each shard, the nodes that may reach a majority of its voters. A shard without any has no majority.

    A node's silence counts against it only if all responding nodes have lost it too, according to `contact`.
    """
    by_node = {status.node: status for status in statuses}
    reports = contact.lost_peers
    broken = {node: [peer for peer in lost if contact.is_broken(node, peer)] for node, lost in reports.items()}
    gone = {node for node in by_node if reports and all(node in lost for lost in reports.values())}
    possible_leaders = {}
    for shard in shard_map.shards:
        nodes = {replica.node for replica in shard.replicas}
        out = {node for node in nodes if node in gone or _find_trouble(by_node.get(node), shard.id) not in MAY_VOTE}
        unheard = {node: {*out, *broken.get(node, ())} for node in nodes - out}
        staying = [replica.node for replica in shard.replicas if replica.stage == meta_pb2.Replica.VOTER]
        leaving = [replica.node for replica in shard.replicas if replica.stage == meta_pb2.Replica.LEAVING]
        # The map does not say whether a leaving replica still votes.
        voter_sets = staying, staying + leaving
        possible_leaders[shard.id] = {
            node for node in unheard if any(reaches_majority(node, voters, unheard) for voters in voter_sets)
        }
    return possible_leaders
