"""Judges a cluster's health, for the first line of `status` and for the dashboard. Nothing here does any I/O.

A leader does not notice at once that its followers are gone, least of all an idle one. A shard's majority is therefore
judged by its nodes and their links, and a leader counts only if it can reach that majority.
"""

from collections.abc import Collection, Mapping, Sequence
from enum import StrEnum
from typing import NamedTuple

import msgspec

from tenfold.client.cli.cluster import status_view as view
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.formats.counts import format_count, join_names
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.lost_shards import LostShard, find_disagreements
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.local.replica_troubles import find_possible_leaders
from tenfold.cluster.membership.contact import Contact
from tenfold.cluster.releases import RELEASE
from tenfold.cluster.status_table import find_contact
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import meta_pb2, node_pb2


class Level(StrEnum):
    HEALTHY = "healthy"
    DEGRADED = "degraded"  # Every shard has a leader, but a node has trouble, or something else needs attention.
    UNAVAILABLE = "unavailable"  # Some shard cannot serve requests, or a pending reset refuses writes.
    DOWN = "down"  # No node of a local cluster has a process.
    UNKNOWN = "unknown"  # The nodes refuse the caller. Only the dashboard outlives that.


class Health(msgspec.Struct, frozen=True):
    """The judgement of a cluster at one moment. `summary` is what follows the level in a sentence."""

    level: Level
    summary: str
    leaders: Mapping[int, str] = {}
    """The leader of each shard that can serve requests."""
    without_majority: Sequence[int] = ()
    unusual_states: Mapping[str, str] = {}
    """What follows "is" in a sentence about each node that is not well."""
    broken_links: Mapping[str, list[str]] = {}
    """As in `Contact`."""


class Evidence(NamedTuple):
    """What is known of a cluster. `shard_map` is None if no node has reported one, and `driver` if it is unknown."""

    statuses: Sequence[NodeStatus]
    shard_map: meta_pb2.ShardMap | None
    data_shards: int
    is_local: bool
    faults: Sequence[ActiveFault] = ()
    driver: node_pb2.DriverStatusReply | None = None
    lost_shards: Sequence[LostShard] = ()

    def find_contact(self) -> Contact:
        return find_contact(self.statuses, [fault.rule for fault in self.faults])


def judge_health(evidence: Evidence) -> Health:
    """Return the health of the cluster, of its shards and of its nodes."""
    statuses, shard_map, data_shards = evidence.statuses, evidence.shard_map, evidence.data_shards
    contact = evidence.find_contact()
    possible_leaders = find_possible_leaders(shard_map, statuses, contact) if shard_map is not None else {}
    claims = current_leaders(status.reply for status in statuses if status.reply is not None)
    leaders = {shard: node for shard, node in claims.items() if node in possible_leaders.get(shard, [node])}
    without_majority = [shard for shard, nodes in possible_leaders.items() if not nodes]
    without_leader = set(range(META_SHARD, data_shards + 1)) - {*leaders, *without_majority}

    members = view.member_states(shard_map) if shard_map is not None else {}
    nodes = [view.node_document(status, None, statuses, contact) for status in statuses]
    states = {
        status.node: state
        for status, node in zip(statuses, nodes, strict=True)
        if (state := _find_unusual_state(status, node, members.get(status.node), contact))
    }
    lacks = {"no majority": without_majority, "no leader": without_leader}
    outages = [_describe_lack(shards, data_shards, lack) for lack, shards in lacks.items() if shards]
    outages += _list_other_outages(evidence)
    causes = [*_describe_states(states), *_describe_links(contact.broken_links), *_list_concerns(evidence, nodes)]

    if evidence.is_local and all(status.condition is Condition.DOWN for status in statuses):
        level, clauses = Level.DOWN, ["no node is running"]
    elif outages:
        level, clauses = Level.UNAVAILABLE, [*outages, *causes]
    elif causes:
        level, clauses = Level.DEGRADED, [*causes, "every shard has a leader"]
    else:
        running = format_count(len(statuses), "node is", "nodes are")
        level, clauses = Level.HEALTHY, [f"{running} running, and every shard has a leader"]
    return Health(level, "; ".join(clauses), leaders, without_majority, states, contact.broken_links)


def _find_unusual_state(status: NodeStatus, node: JsonObject, member_state: str | None, contact: Contact) -> str:
    """Return what follows "is" in a sentence about a node, or "" if it is well. `node` is its `node_document`."""
    if (state := view.node_state(status, member_state, contact)) != Condition.RUNNING:
        return state
    if "trouble" in node or node["quarantined"] or node["unusable"]:
        return "unhealthy"
    return "catching up" if node["catching_up"] else ""


def _describe_lack(shards: Collection[int], data_shards: int, lack: str) -> str:
    """The metadata shard is named apart, so that the total is the number of shards that the user has chosen."""
    count = len(shards) - (META_SHARD in shards)
    subjects = [f"{count} of {format_count(data_shards, 'shard')}"] if count else []
    if META_SHARD in shards:
        subjects.append("the metadata shard")
    return f"{join_names(subjects)} {'has' if len(shards) == 1 else 'have'} {lack}"


def _describe_states(states: Mapping[str, str]) -> list[str]:
    nodes_by_state = group_by_key((state, node) for node, state in states.items())
    return [f"{join_names(nodes)} {'are' if nodes[1:] else 'is'} {state}" for state, nodes in nodes_by_state.items()]


def _describe_links(broken_links: Mapping[str, list[str]]) -> list[str]:
    """Name each link once. Nodes that have lost the same peers share a clause."""
    named: set[str] = set()
    nodes_by_peers: dict[tuple[str, ...], list[str]] = {}
    for node in sorted(broken_links, key=lambda node: -len(broken_links[node])):
        if peers := tuple(peer for peer in broken_links[node] if peer not in named):
            named.add(node)
            nodes_by_peers.setdefault(peers, []).append(node)
    return [
        f"the links from {join_names(nodes)} to {join_names(peers)} are broken"
        if nodes[1:] or peers[1:]
        else f"the link between {nodes[0]} and {peers[0]} is broken"
        for peers, nodes in nodes_by_peers.items()
    ]


def _list_other_outages(evidence: Evidence) -> list[str]:
    """Return clauses about what stops requests even in a shard that has a leader."""
    outages = {
        "a reset is pending": view.pending_reset_document(evidence.shard_map, evidence.statuses),
        f"{format_count(len(evidence.lost_shards), 'shard')} cannot heal": evidence.lost_shards,
    }
    return [text for text, is_present in outages.items() if is_present]


def _list_concerns(evidence: Evidence, nodes: Sequence[JsonObject]) -> list[str]:
    """Return clauses about what needs attention. `nodes` has the `node_document` of each node."""
    statuses, faults, driver = evidence.statuses, evidence.faults, evidence.driver
    objects = view.degraded_objects_document(statuses)
    failed = sorted({protocol for node in nodes for protocol in node.get("protocol_failures", ())})
    awaited = sorted({protocol for node in nodes for protocol in node.get("awaited_protocols", ())})
    concerns = {
        f"{', '.join(failed)} failed to start": failed,
        f"{', '.join(awaited)} {'are' if awaited[1:] else 'is'} still starting": awaited,
        "releases differ": any(node.get("release", RELEASE) != RELEASE for node in nodes),
        "replicas disagree": find_disagreements(status.reply for status in statuses),
        f"{format_count(objects['unreadable'], 'object is', 'objects are')} unreadable": objects["unreadable"],
        "objects have reduced redundancy": objects["count"] > objects["unreadable"],
        "blobs await an audit": objects["unaudited_shards"],
        "replica moves are blocked": driver is not None and driver.stuck,
        "deliveries are overdue": view.deliveries_document(statuses)["backlogs"],
        f"{format_count(len(faults), 'fault is', 'faults are')} injected": faults,
    }
    return [text for text, is_present in concerns.items() if is_present]
