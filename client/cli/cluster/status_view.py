"""Builds the output of `status`, `ring` and `rebalance` from the nodes' replies. Nothing here does any I/O.

Functions named `*_document` return `--json` output, `*_row` a table row, and `*_text` the lines below a table.

Each shard is a Raft group. The *metadata shard* stores the *shard map*, which lists the cluster's nodes and the nodes
that hold each shard's replicas. Every other shard is a *data shard* and covers one range of the hash ring. The JSON
calls that range the shard's `arc`.

The *driver* is the task on the metadata shard's leader that moves replicas. A `driver` parameter is its status, or None
if it could not be reached. The status's `stuck` field says why moves are blocked, and is empty if none is.

A *quarantined* replica is corrupt, and neither votes nor serves until it is rebuilt. A replica is reported as
*unusable* if a part of its state, such as the data of one service, cannot be used. *Trouble* is the text that describes
a node's problems.
"""

import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from google.protobuf.message import Message

from tenfold.client.cli.values import JsonObject
from tenfold.cluster.blobs.audits import unaudited_shards
from tenfold.cluster.blobs.redundancy import UNREADABLE_WITHOUT, UNRESTORABLE
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.formats.counts import format_count, join_names
from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.moves import move_text
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.local.replica_troubles import CUT_OFF, replica_troubles
from tenfold.cluster.local.reset import find_reset_obstacle
from tenfold.cluster.membership.contact import FULL_CONTACT, Contact
from tenfold.cluster.membership.state import MemberState, state_of
from tenfold.cluster.protocols import PROTOCOLS, ProtocolSettings
from tenfold.cluster.releases import describe_release
from tenfold.cluster.ring.leaders import preferred_voters
from tenfold.cluster.ring.placement import Planner
from tenfold.cluster.ring.ring import hash_range
from tenfold.cluster.ring.shard_map import data_shards, staying_replicas
from tenfold.cluster.ring.zones import critical_zones, zones_of
from tenfold.cluster.status_table import NO_VALUE as NO_VALUE
from tenfold.cluster.status_table import describe_state, find_contact
from tenfold.cluster.telemetry.deliveries import describe_deliveries, list_backlogs, list_discarded
from tenfold.cluster.telemetry.shards import ShardRates
from tenfold.cluster.topology import Topology
from tenfold.cluster.types import META_SHARD, CatchUpPhase
from tenfold.proto.gen import meta_pb2, node_pb2

DELIVERY_LINES_MAX = 10
SHORTFALL_SHOWN_MIN = 2  # `status` does not advise a rebalance that would give a node only one more replica.
STATUS_COLUMNS = (
    "node",
    "zone",
    "address",
    "state",
    "member",
    "pid",
    "leads",
    "replicas",
    "peers",
    "log",
    "memory",
    "cpu s",
    "trouble",
)
VERBOSE_STATUS_COLUMNS = ("member", "peers", "log", "cpu s")
OPTIONAL_STATUS_COLUMNS = ("cpu s", "log", "pid", "peers", "memory")
RING_COLUMNS = ("shard", "hash range", "leader", "replicas", "applied", "lag", "requests/s")
MOVE_COLUMNS = ("shard", "from", "to", "why")
UNKNOWN_REPLICA_ID = 0
"""Stands for a replica ID that is not known. Real IDs start at 1."""
HASH_DIGITS_SHOWN = 8
REDUNDANT_REPLICAS_MIN = 3  # The fewest replicas that still have a majority after one fails.
DISK_FULL = "its disk is full; it resumes when space is freed"
LOG_LOST = "its log is missing or outdated; it gets new replicas once the metadata shard has a leader"
STAGE_MARKS = {"voter": "", "learner": "+", "leaving": "-"}
"""The prefix of a replica in the `ring` table, by its stage: the part that the shard map gives it in the Raft group."""
CATCH_UP_TEXTS: Mapping[str, str] = {
    CatchUpPhase.WAITING: "waiting for a snapshot",
    CatchUpPhase.SNAPSHOT: "catching up from a snapshot",
    CatchUpPhase.LOG: "catching up from the log",
    CatchUpPhase.STUCK: "behind and making no progress",
}


def format_size(size_bytes: int) -> str:
    """Format a size with a binary unit, such as `3.0 MiB`."""
    if size_bytes < 1024:
        return f"{size_bytes} B"
    scaled = size_bytes / 1024
    for unit in ("KiB", "MiB", "GiB"):
        if scaled < 1024:
            return f"{scaled:.1f} {unit}"
        scaled /= 1024
    return f"{scaled:.1f} TiB"


def member_states(shard_map: meta_pb2.ShardMap) -> dict[str, str]:
    """Return each node's membership state in the shard map: joining, up, suspect, down or leaving."""
    return {member.node: state_of(member).label for member in shard_map.members}


def _catch_up_documents(node: str, statuses: Sequence[NodeStatus], contact: Contact) -> JsonObject:
    """Return, by shard, the replicas of `node` that are catching up according to their leaders in `statuses`.

    Each entry has the `phase`, a CatchUpPhase, and `slows_writes`, which says whether the shard's writes are slowed.
    A leader's report across a broken link is left out, because it says nothing about the replica.
    """
    replies = {status.node: status.reply for status in statuses if status.reply is not None}
    documents: JsonObject = {}
    for shard, leader in sorted(current_leaders(replies.values()).items()):
        replica = _find_replica(replies[leader].replicas, shard)
        assert replica is not None  # The node counts as the leader because it reports this replica.
        for progress in replica.progress:
            if progress.node == node and progress.catch_up and not contact.is_broken(node, leader):
                documents[str(shard)] = {"phase": progress.catch_up, "slows_writes": progress.slows_writes}
    return documents


def node_document(
    status: NodeStatus,
    member_state: str | None = None,
    all_statuses: Sequence[NodeStatus] = (),
    contact: Contact = FULL_CONTACT,
) -> JsonObject:
    """Return one node of `status --json`. A node that did not respond has only the first few fields.

    `member_state` is the node's membership state in the shard map, or None if that is unknown. `all_statuses` holds the
    statuses of all nodes, because only a shard's leader knows which replicas are catching up.

    In the result, `state` describes the node's process, `incarnation` grows with every start of the node, and `epoch`
    is the version of the shard map that the node knows.
    """
    document: JsonObject = {
        "node": status.node,
        "zone": status.zone,
        "address": status.address,
        "state": str(status.condition),
        "member": member_state,
        "pid": status.pid,
        "metrics_url": status.metrics_url or None,
    }
    cut_off_from = contact.cut_off.get(status.node, [])
    if status.reply is not None and status.reply.counters.get("disk_full"):
        document["trouble"] = DISK_FULL
    elif status.reply is not None and status.reply.lost:
        document["trouble"] = LOG_LOST
    elif status.reply is not None and status.reply.trouble:
        document["trouble"] = status.reply.trouble
    elif status.reply is not None and status.reply.postgres_trouble:
        document["trouble"] = status.reply.postgres_trouble
    elif status.reply is not None and status.reply.clock_trouble:
        document["trouble"] = status.reply.clock_trouble
    elif status.trouble:
        document["trouble"] = status.trouble
    if cut_off_from:
        partition = f"cut off from {', '.join(cut_off_from)}"
        document["trouble"] = f"{partition}; {document['trouble']}" if "trouble" in document else partition
    if status.reply is not None:
        reply = status.reply
        document |= {
            "release": describe_release(reply.release),
            "incarnation": reply.incarnation,
            "epoch": reply.epoch,
            "leads": [replica.shard for replica in reply.replicas if replica.role == "leader"],
            "replicas": [replica.shard for replica in reply.replicas],
            "quarantined": {str(replica.shard): replica.quarantine for replica in reply.replicas if replica.quarantine},
            "unusable": {str(replica.shard): replica.unusable for replica in reply.replicas if replica.unusable},
            "catching_up": _catch_up_documents(status.node, all_statuses, contact),
            "protocol_failures": dict(sorted(reply.protocol_failures.items())),
            "awaited_protocols": list(reply.awaited_protocols),
            "peers_up": list(reply.peers_up),
            "cut_off_from": cut_off_from,
            "broken_links": contact.broken_links.get(status.node, []),
            "log_bytes": reply.log_bytes,
            "resident_bytes": reply.resident_bytes,
            "cpu_seconds": reply.cpu_seconds,
            "counters": dict(reply.counters),
            "last_stall": _stall_document(reply.last_stall) if reply.HasField("last_stall") else None,
        }
    return document


def _stall_document(stall: node_pb2.LoopStall) -> JsonObject:
    return {field.name: getattr(stall, field.name) for field in stall.DESCRIPTOR.fields}


def stalls_text(statuses: Iterable[NodeStatus]) -> list[str]:
    """Return a line about the latest long block of each node's event loop, in local time."""
    stalls = {status.node: status.reply.last_stall for status in statuses if status.reply is not None}
    return [
        f"{node} was last blocked at {time.strftime('%F %T', time.localtime(stall.time_s))}, "
        f"for {stall.seconds:.2f} s, by {stall.service} {stall.operation}"
        for node, stall in stalls.items()
        if stall.seconds
    ]


def node_state(status: NodeStatus, member_state: str | None, contact: Contact) -> str:
    """Return one word for both the node's process and its membership. The parameters are those of `node_document`."""
    state = describe_state(status, contact)
    if state != Condition.RUNNING or member_state in (None, MemberState.UP.label):
        return state
    if member_state not in (MemberState.SUSPECT.label, MemberState.DOWN.label):
        return str(member_state)
    # The shard map has the view of the metadata leader, which may be at the other end of a broken link.
    return state if status.node in contact.broken_links else MemberState.SUSPECT.label


def status_row(
    status: NodeStatus,
    member_state: str | None = None,
    all_statuses: Sequence[NodeStatus] = (),
    contact: Contact = FULL_CONTACT,
) -> list[object]:
    """Return a node's cells for STATUS_COLUMNS. The parameters are those of `node_document`."""
    process_cells: list[object] = [
        status.node,
        status.zone or NO_VALUE,
        status.address,
        node_state(status, member_state, contact),
        # The shard map lists a node as up until it has been missed for a while, which takes a majority.
        member_state if member_state and (status.reply or member_state != MemberState.UP.label) else NO_VALUE,
        status.pid or NO_VALUE,
    ]
    if status.reply is None:
        reply_columns = STATUS_COLUMNS[len(process_cells) : STATUS_COLUMNS.index("trouble")]
        return [*process_cells, *(NO_VALUE for _ in reply_columns), status.trouble]
    node = node_document(status, member_state, all_statuses, contact)
    return [
        *process_cells,
        len(node["leads"]),
        len(node["replicas"]),
        len(node["peers_up"]),
        format_size(node["log_bytes"]),
        format_size(node["resident_bytes"]),
        f"{node['cpu_seconds']:.1f}",
        _describe_trouble(node),
    ]


def _describe_trouble(node: JsonObject) -> str:
    """Summarise the problems in a `node_document`. Return an empty string if there are none.

    Shards that have the same problem are listed together, as in `meta, 2: waiting for a snapshot`.
    """
    shards_by_problem: dict[str, list[str]] = {}  # Each key is the text that follows the shards, with its separator.

    def add_problem(shard: str, problem: str) -> None:
        shards_by_problem.setdefault(problem, []).append(shard_name(int(shard)))

    for shard, reason in node["quarantined"].items():
        add_problem(shard, f" quarantined: {reason}")
    for shard, reason in node["unusable"].items():
        add_problem(shard, f": {reason}")
    for shard, catch_up in node["catching_up"].items():
        text = CATCH_UP_TEXTS.get(catch_up["phase"], "catching up")
        remark = " (writes are slowed)" if catch_up["slows_writes"] else ""
        add_problem(shard, f": {text}{remark}")
    problems = [node["trouble"]] if "trouble" in node else []
    if node["broken_links"]:
        problems.append(f"cannot reach {join_names(node['broken_links'])}")
    problems += [", ".join(shards) + problem for problem, shards in shards_by_problem.items()]
    return "; ".join(problems)


def move_document(move: node_pb2.Move) -> JsonObject:
    """Return a move as JSON. `from` is null if it only adds a replica, and `to` is null if it only removes one."""
    source = getattr(move, "from")  # The field's name is a Python keyword.
    return {"shard": move.shard, "from": source or None, "to": move.to or None, "why": move.why}


def move_row(move: node_pb2.Move) -> list[object]:
    """Return a move's cells for MOVE_COLUMNS."""
    return [shard_name(move.shard), getattr(move, "from") or NO_VALUE, move.to or NO_VALUE, move.why]


def moves_document(driver: node_pb2.DriverStatusReply | None) -> JsonObject:
    """Return the moves that the driver reports. All fields are null if it could not be reached."""
    if driver is None:
        return {"rebalancing": None, "moving": None, "waiting": None, "stuck": None}
    return {
        "rebalancing": driver.rebalancing,
        "moving": [move_document(move) for move in driver.moving],
        "waiting": [move_document(move) for move in driver.waiting],
        "stuck": driver.stuck,
    }


def moves_text(driver: node_pb2.DriverStatusReply | None) -> list[str]:
    """Return lines about the replica moves that are running, waiting or blocked, if there are any."""
    if driver is None:
        return ["replica moves are unknown: the metadata shard has no reachable leader"]
    lines = []
    if driver.moving or driver.waiting:
        line = f"{format_count(len(driver.moving), 'replica')} moving, {len(driver.waiting)} waiting"
        if driver.moving:
            line += ": " + ", ".join(f"{move_text(move)} ({move.why})" for move in driver.moving)
        lines.append(line)
    if driver.stuck:
        lines.append(f"replica moves are blocked: {driver.stuck}")
    return lines


def degraded_objects_document(statuses: Sequence[NodeStatus]) -> JsonObject:
    """Return how many blobs have less redundancy than they should: in all, by reason, and how many are unreadable.

    The counts prove nothing about the `unaudited_shards`.
    """
    replies = [status.reply for status in statuses if status.reply is not None]
    reasons: Counter[str] = Counter()
    for reply in replies:
        reasons.update(dict(reply.degraded_objects))
    unreadable = sum(
        count for reason, count in reasons.items() if reason.startswith((UNREADABLE_WITHOUT, UNRESTORABLE))
    )
    return {
        "count": reasons.total(),
        "reasons": dict(sorted(reasons.items())),
        "unreadable": unreadable,
        "unaudited_shards": unaudited_shards(replies, current_leaders(replies)),
    }


def degraded_objects_text(statuses: Sequence[NodeStatus]) -> list[str]:
    """Return a line for each reason why blobs are unreadable, or have less redundancy than they should."""
    document = degraded_objects_document(statuses)
    lines = [_describe_degraded(*pair) for pair in document["reasons"].items()]
    if unaudited := document["unaudited_shards"]:
        lines = [f"{line} (as of an outdated audit)" for line in lines]
        shards = format_count(len(unaudited), "shard")
        lines.append(f"the redundancy of blobs in {shards} is unknown until the next audit, which is due in seconds")
    return lines


def _describe_degraded(reason: str, count: int) -> str:
    objects_are = format_count(count, "object is", "objects are")
    if reason.startswith(UNREADABLE_WITHOUT):
        return f"{objects_are} {reason}"
    if reason == UNRESTORABLE:
        return f"{objects_are} unreadable: {reason}"
    return f"{format_count(count, 'object')} with reduced redundancy: {reason}"


def pending_reset_document(shard_map: meta_pb2.ShardMap | None, statuses: Sequence[NodeStatus]) -> JsonObject | None:
    """Return the unfinished reset, or None. Its `waiting_for` is null unless the metadata shard's leader reports it."""
    if shard_map is None:
        return None
    if shard_map.resets_begun <= shard_map.resets_finished and shard_map.barriers_raised <= shard_map.barriers_ended:
        return None
    return {"waiting_for": find_reset_obstacle(status.reply for status in statuses) or None}


def pending_reset_text(pending_reset: JsonObject | None) -> list[str]:
    """Return lines about a result of `pending_reset_document`."""
    if pending_reset is None:
        return []
    obstacle = f": {pending_reset['waiting_for']}" if pending_reset["waiting_for"] else ""
    return [
        f"a reset is pending{obstacle}",
        "  once begun, it deletes all data as soon as it can; writes are refused until it ends; `tenfold up` waits",
    ]


def deliveries_document(statuses: Sequence[NodeStatus]) -> JsonObject:
    """Return the overdue work between shards, and the messages that were discarded for lack of a destination."""
    replies = [status.reply for status in statuses if status.reply is not None]

    def fields(message: Message) -> JsonObject:
        return {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}

    return {
        "backlogs": [fields(backlog) for backlog in list_backlogs(replies)],
        "discarded": [fields(discarded) for discarded in list_discarded(replies)],
    }


def deliveries_text(statuses: Sequence[NodeStatus]) -> list[str]:
    """Return a line for each backlog between shards, and for each destination whose messages were discarded."""
    lines = describe_deliveries([status.reply for status in statuses if status.reply is not None])
    if len(lines) > DELIVERY_LINES_MAX:
        return [*lines[:DELIVERY_LINES_MAX], f"and {len(lines) - DELIVERY_LINES_MAX} more; `--json` lists all"]
    return lines


def faults_text(faults: Sequence[ActiveFault]) -> list[str]:
    """Return lines about the injected faults, if there are any. A hit is one time that a fault took effect."""
    lines = ["injected faults (`tenfold heal` removes them):"] if faults else []
    for fault in faults:
        hits = format_count(fault.hits, "hit")
        lines.append(f"  {fault.id}  {fault.rule}: {hits}, expires in {fault.expires_in_s:.0f} s")
    return lines


def idle_text(shard_map: meta_pb2.ShardMap, driver: node_pb2.DriverStatusReply | None) -> list[str]:
    """Return the hints of `shortfall_text` about nodes that lack much, unless replicas are moving already."""
    return shortfall_text(shard_map, SHORTFALL_SHOWN_MIN) if is_driver_idle(driver) else []


def is_driver_idle(driver: node_pb2.DriverStatusReply | None) -> bool:
    """Return whether it is known that no replica is moving or about to move."""
    return driver is not None and not (driver.rebalancing or driver.moving or driver.waiting)


def shortfall_text(shard_map: meta_pb2.ShardMap, shortfall_min: int = 1) -> list[str]:
    """Return the clauses of `find_shortfalls`, each with the remedy."""
    return [f"{line}; run `tenfold rebalance` to move some there" for line in find_shortfalls(shard_map, shortfall_min)]


def find_shortfalls(shard_map: meta_pb2.ShardMap, shortfall_min: int) -> list[str]:
    """Return clauses about the nodes that a rebalance would give their first replica, or `shortfall_min` more.

    Such a node is new, or came back after its replicas had been rebuilt elsewhere. Moves in progress count as done.
    """
    up_nodes = [member.node for member in shard_map.members if state_of(member) is MemberState.UP]
    gains: Counter[str] = Counter()
    for move in Planner().plan(shard_map, rebalance=True).moves:
        gains[move.to] += 1
        gains[move.source] -= 1
    held = Counter(replica.node for shard in shard_map.shards for replica in staying_replicas(shard))
    lines = [
        f"{node} holds {format_count(held[node], 'replica')} instead of {held[node] + gains[node]}"
        for node in up_nodes
        if held[node] and gains[node] >= shortfall_min
    ]
    if empty := [node for node in up_nodes if not held[node] and gains[node] > 0]:
        lines.append(f"{', '.join(empty)} {'holds' if len(empty) == 1 else 'hold'} no replicas")
    return lines


def zones_text(shard_map: meta_pb2.ShardMap) -> list[str]:
    """Return a warning for each zone that some shard cannot lose, if there are several zones and enough replicas."""
    if len(set(zones_of(shard_map).values())) <= 1 or shard_map.replication_factor < REDUNDANT_REPLICAS_MIN:
        return []
    return [
        f"without zone {zone}, {format_count(count, 'shard')} would have no majority; "
        "run `tenfold rebalance`, or add nodes in other zones"
        for zone, count in sorted(critical_zones(shard_map).items())
    ]


def topology_document(shard_map: meta_pb2.ShardMap | None) -> JsonObject:
    """Return the election timeout, the round trips and the leaders' zone. All are None without a map."""
    topology = None if shard_map is None else Topology.of(shard_map)
    return {
        "election_timeout_ms": topology and topology.election_timeout_ms,
        "zone_rtt_ms": topology and {f"{trip.zone}:{trip.other}": trip.ms for trip in topology.round_trips},
        "leader_zone": topology and (topology.leaders or None),
    }


def topology_text(shard_map: meta_pb2.ShardMap) -> list[str]:
    """Return a line with the round trips, the leaders' zone and the election timeout, unless all are the defaults."""
    options = Topology.of(shard_map).options()
    return [f"settings: {' '.join(options)}"] if options else []


def redundancy_text(replicas: int) -> list[str]:
    """Return a warning if the replication factor `replicas` is too low for a quorum to survive a node's failure."""
    if replicas >= REDUNDANT_REPLICAS_MIN:
        return []
    replica_count = format_count(replicas, "replica")
    return [
        f"no redundancy: each shard has {replica_count} and is unavailable while a replica's node is down",
        "adding nodes does not add replicas; for failover, run `tenfold replicas 3` with three nodes or more",
    ]


def endpoints_text(
    settings: ProtocolSettings | None, addresses: Mapping[str, str], unavailable: Mapping[str, str]
) -> list[str]:
    """Return lines with the address of each protocol endpoint, and the reason for each unavailable one.

    An endpoint is an address at which third-party clients are served. `addresses` maps the name of each open endpoint
    to its address, and `unavailable` maps the name of each unavailable one to the reason. `settings` says which
    protocols are enabled. With None, all of them count as enabled.
    """
    lines = ["endpoints (`tenfold env` prints the client settings):"] if addresses else []
    for endpoint, address in addresses.items():
        remark = f" ({PROTOCOLS[endpoint].note})" if PROTOCOLS[endpoint].note else ""
        lines.append(f"  {address}  {_protocol_names(settings, endpoint)}{remark}")
    lines += [f"  {line}" for line in unavailable_text(settings, unavailable)]
    if unavailable:
        lines.append("  after installing what is missing, run `tenfold restart --rolling`")
    return lines


def folded_endpoints_text(
    settings: ProtocolSettings | None, addresses: Mapping[str, str], unavailable: Mapping[str, str]
) -> list[str]:
    """Return one line instead of those of `endpoints_text`, or none if there is no endpoint."""
    clauses = []
    if addresses:
        clauses.append(f"{len(addresses)} open (`tenfold env` prints the client settings)")
    if unavailable:
        clauses.append(f"unavailable: {', '.join(_protocol_names(settings, endpoint) for endpoint in unavailable)}")
    return [f"endpoints: {'; '.join(clauses)}; see `tenfold status --verbose`"] if clauses else []


def unavailable_text(settings: ProtocolSettings | None, unavailable: Mapping[str, str]) -> list[str]:
    """Return a line with the reason for each unavailable endpoint. The parameters are those of `endpoints_text`."""
    return [
        f"{_protocol_names(settings, endpoint)} is unavailable: {reason}" for endpoint, reason in unavailable.items()
    ]


def _protocol_names(settings: ProtocolSettings | None, endpoint: str) -> str:
    """Return the enabled protocols of an endpoint, named as in `up --protocols`. Without `settings`, return all."""
    return ", ".join(name for name in PROTOCOLS[endpoint].serves if settings is None or settings.serves(name))


def shard_name(shard: int) -> str:
    """Return a shard's number as text, or `meta` for the metadata shard."""
    return "meta" if shard == META_SHARD else str(shard)


def ring_documents(shard_map: meta_pb2.ShardMap, statuses: Sequence[NodeStatus], rates: ShardRates) -> list[JsonObject]:
    """Return one document per shard for `ring --json`, starting with the metadata shard.

    A replica's `lag` is the number of entries between its applied index and the highest commit index that any replica
    reports. The shard's `lag` is the largest of these, and its `applied_index` is the leader's. Both are null without a
    leader. `trouble` is by node, as in replica_troubles.py.
    """
    replies = {status.node: status.reply for status in statuses if status.reply is not None}
    leader_by_shard = current_leaders(replies.values())
    troubles = replica_troubles(shard_map, statuses, find_contact(statuses))
    return [
        _shard_document(shard_map, shard, leader_by_shard.get(shard.id), replies)
        | {"requests_per_s": round(rates[shard.id], 1), "trouble": troubles[shard.id]}
        for shard in shard_map.shards
    ]


def _shard_document(
    shard_map: meta_pb2.ShardMap, shard: meta_pb2.Shard, leader: str | None, replies: dict[str, node_pb2.StatusReply]
) -> JsonObject:
    """Return the document of one shard.

    `leader` is the node that leads the shard, or None if no node does. `replies` has the status reply of each node that
    responded, by node name.
    """
    status_by_node = {}
    for node, reply in replies.items():
        if (status := _find_replica(reply.replicas, shard.id)) is not None:
            status_by_node[node] = status
    commit_index = max((status.commit_index for status in status_by_node.values()), default=0)
    replicas = []
    for replica in shard.replicas:
        node_replicas = replies[replica.node].replicas if replica.node in replies else ()
        replicas.append(_replica_document(replica, _find_replica(node_replicas, shard.id, replica.id), commit_index))
    lags = [replica["lag"] for replica in replicas if replica["lag"] is not None]
    preferred = next((voter.node for voter in preferred_voters(shard_map, shard)), None)
    return {
        "shard": shard.id,
        "version": shard.version,
        "arc": _hash_bounds(shard.id, data_shards(shard_map)),
        "leader": leader,
        "term": status_by_node[leader].term if leader is not None else None,
        "preferred_leader": preferred,
        "applied_index": status_by_node[leader].applied_index if leader is not None else None,
        "lag": max(lags, default=None) if leader else None,
        "replicas": replicas,
    }


def _hash_bounds(shard: int, data_shard_count: int) -> list[str] | None:
    """Return a shard's first and last hash in hexadecimal, or None for the metadata shard, which has no range."""
    if shard == META_SHARD:
        return None
    start, end = hash_range(shard, data_shard_count)
    return [f"{start:016x}", f"{end - 1:016x}"]


def _find_replica(
    statuses: Iterable[node_pb2.ReplicaStatus], shard: int, replica_id: int = UNKNOWN_REPLICA_ID
) -> node_pb2.ReplicaStatus | None:
    """Return a node's status of its replica of `shard`, or None if it reports none.

    `statuses` are the replicas that the node reports. The IDs must match too, unless `replica_id` or the reported ID is
    unknown. The ID matters during a move, when a node can briefly hold both a replica and its successor.
    """
    for status in statuses:
        id_matches = status.replica == replica_id or UNKNOWN_REPLICA_ID in (status.replica, replica_id)
        if status.shard == shard and id_matches:
            return status
    return None


def _replica_document(
    replica: meta_pb2.Replica, status: node_pb2.ReplicaStatus | None, commit_index: int
) -> JsonObject:
    """Return the document of one replica. `status` is None if its node did not report it.

    Its lag is measured against `commit_index`, the highest that any replica of the shard reports.
    """
    return {
        "node": replica.node,
        "replica": replica.id,
        "stage": meta_pb2.Replica.Stage.Name(replica.stage).lower(),
        "role": status.role if status is not None else None,
        "applied_index": status.applied_index if status is not None else None,
        "lag": max(0, commit_index - status.applied_index) if status is not None else None,
        "quarantine": status.quarantine if status is not None else "",
    }


def ring_row(document: JsonObject) -> list[object]:
    """Return a shard's cells for RING_COLUMNS, given its entry in `ring_documents`.

    In the list of replicas, `+n4` is a learner, `-n4` is being removed, `n4!` is quarantined, `[n4]` is cut off,
    and `(n4)` was not reported by its node.
    """
    names = []
    for replica in document["replicas"]:
        name = STAGE_MARKS[replica["stage"]] + replica["node"] + ("!" if replica["quarantine"] else "")
        if document["trouble"].get(replica["node"]) == CUT_OFF:
            names.append(f"[{name}]")
        else:
            names.append(name if replica["role"] is not None else f"({name})")
    range_text = ""
    if document["arc"] is not None:
        first_hash, last_hash = document["arc"]
        range_text = f"{first_hash[:HASH_DIGITS_SHOWN]}..{last_hash[:HASH_DIGITS_SHOWN]}"
    return [
        shard_name(document["shard"]),
        range_text,
        document["leader"] or NO_VALUE,
        " ".join(names),
        NO_VALUE if document["applied_index"] is None else document["applied_index"],
        NO_VALUE if document["lag"] is None else document["lag"],
        round(document["requests_per_s"]),
    ]
