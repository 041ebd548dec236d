"""The JSON document that the dashboard's page polls: the cluster now, and the history since the page's last poll.

The module `monitor` asks all nodes for their state at regular intervals, and each result is a *sample*. The functions
here turn samples into the parts of an `Update`. A *view* is what the page shows about one node or one fault.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum

import msgspec

from tenfold.client.cli.cluster.health import Evidence, Health, Level, judge_health
from tenfold.client.ui.actions import (
    AddNode,
    Button,
    InjectFault,
    Kill,
    Pause,
    RemoveFault,
    Restart,
    Resume,
    create_button,
)
from tenfold.client.ui.connection import Connection
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.faults.kinds import Kind
from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.handle import ClusterHandle, NodeStatus
from tenfold.cluster.local.launcher import Condition
from tenfold.cluster.local.local_cluster import LocalCluster
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.telemetry.events import Event
from tenfold.cluster.telemetry.samples import (
    UNREACHABLE,
    NodeSample,
    NodeState,
    PostgresSample,
    Sample,
    ShardSample,
    Traffic,
)
from tenfold.proto.gen import node_pb2

PARTITION_DURATION = "10m"


class ProcessStatus(StrEnum):
    """The state of a node, from its reply to the poll and from its process."""

    UP = "up"
    STARTING = "starting"
    UNRESPONSIVE = "unresponsive"
    REFUSING = "refusing"
    PAUSED = "paused"
    DOWN = "down"


STATUS_WITHOUT_REPLY = {
    Condition.RUNNING: ProcessStatus.UNRESPONSIVE,
    Condition.STARTING: ProcessStatus.STARTING,
    Condition.PAUSED: ProcessStatus.PAUSED,
    Condition.DOWN: ProcessStatus.DOWN,
}
"""The status of a node that did not reply, by the state of its process."""


class NodeView(msgspec.Struct, frozen=True):
    """A node and what can be done to it. `trouble` explains why it exited, cannot start or hangs."""

    name: str
    status: ProcessStatus
    trouble: str
    sample: NodeSample
    buttons: list[Button]


class FaultView(msgspec.Struct, frozen=True):
    """A fault rule that is in force.

    `target` and `settings` describe it as text, such as "n1 -> n2" and "by 80ms". `nodes` are the nodes that it names,
    and `hits` counts the requests that it has affected.
    """

    id: str
    kind: str
    target: str
    settings: str
    nodes: tuple[str, ...]
    hits: int
    expires_in_s: float
    remove: Button


class Point(msgspec.Struct, frozen=True):
    """One sample on the charts' time axis.

    `time_s` is a Unix time, and `protocols` is the traffic of each protocol. `leaders` has the leader of each shard, or
    "" where there is none. `faults` has a label for each fault that was in effect. `broken_connections` counts those to
    Postgres that a failover has broken since the previous point.
    """

    time_s: float
    protocols: tuple[Traffic, ...]
    leaders: list[str]
    faults: list[str]
    broken_connections: int


class Snapshot(msgspec.Struct, frozen=True):
    """The cluster at one sample. `problem` says why its directory cannot be read, in which case the rest is empty.

    A shard's `leader` is empty unless `health` says that it can serve requests. `shortfalls` has clauses about the
    nodes that lack their share of replicas. Only a local cluster has the button `add_node`.
    """

    problem: str = ""
    health: Health = Health(Level.UNKNOWN, "there is no cluster")
    shortfalls: Sequence[str] = ()
    add_node: Button | None = None
    is_local: bool = True
    replication_factor: int = 0
    nodes: Sequence[NodeView] = ()
    shards: Sequence[ShardSample] = ()
    faults: Sequence[FaultView] = ()
    operations: Sequence[Traffic] = ()
    postgres: PostgresSample = PostgresSample()


class Update(msgspec.Struct, frozen=True):
    """The reply to a poll. The page passes `sequence` to the next poll, which then has only newer points and events.

    The page's Services tab, which shows keys, queues and other data, reads them again whenever `data_version` changes.
    """

    sequence: int
    data_version: int
    cluster: Snapshot
    points: list[Point]
    events: list[Event]


def collect_statuses(
    cluster: ClusterHandle, samples: Sequence[NodeSample], replies: Mapping[str, node_pb2.StatusReply]
) -> list[NodeStatus]:
    """Return what `ClusterHandle.status` would, from a sample and its replies.

    The state of a process is slow to examine, so that is done only for the local nodes that did not reply.
    """
    silent = [sample.node for sample in samples if sample.state in UNREACHABLE]
    processes: dict[str, tuple[Condition, str]] = {}
    if silent and isinstance(cluster, LocalCluster):
        local_nodes, launcher = cluster.nodes, cluster.launcher
        for node, (condition, process) in launcher.conditions([node for node in silent if node in local_nodes]).items():
            processes[node] = condition, launcher.explain_silence(node, process)
    statuses = []
    for sample in samples:
        presumed = Condition.DOWN if sample.state is NodeState.DOWN else Condition.RUNNING
        condition, trouble = processes.get(sample.node, (presumed, ""))
        reply = replies.get(sample.node)
        statuses.append(
            NodeStatus(sample.node, sample.zone, sample.address, condition, sample.pid or None, reply, trouble)
        )
    return statuses


def judge_sample(samples: Sequence[NodeSample], evidence: Evidence) -> Health:
    """Return the health as `tenfold status` judges it, unless nodes refuse to report their state."""
    if refusing := [sample.node for sample in samples if sample.state is NodeState.REFUSING]:
        verb = "refuse" if refusing[1:] else "refuses"
        leaders = current_leaders(status.reply for status in evidence.statuses if status.reply is not None)
        return Health(Level.UNKNOWN, f"{join_names(refusing)} {verb} the dashboard's requests", leaders)
    return judge_health(evidence)


def describe_nodes(connection: Connection, samples: Sequence[NodeSample], evidence: Evidence) -> list[NodeView]:
    """Return the view of each node. One that is up can be partitioned from the others, and reconnected."""
    partitions = {node: fault for fault in evidence.faults if fault.kind == Kind.PARTITION for node in fault.rule.nodes}
    local_nodes = connection.cluster.nodes if evidence.is_local else ()  # Other hosts' processes cannot be signalled.
    views = []
    for sample, process in zip(samples, evidence.statuses, strict=True):
        node = sample.node
        status = STATUS_WITHOUT_REPLY[process.condition] if sample.state in UNREACHABLE else ProcessStatus(sample.state)
        buttons = _node_buttons(connection, node, status) if node in local_nodes else []
        if status is ProcessStatus.UP and node in partitions:
            buttons.append(create_button(connection, "Reconnect", RemoveFault(partitions[node].id)))
        elif status is ProcessStatus.UP and len(samples) > 1:
            partition = InjectFault(Kind.PARTITION, node, PARTITION_DURATION)
            buttons.append(create_button(connection, "Partition", partition))
        views.append(NodeView(node, status, process.trouble, sample, buttons))
    return views


def create_add_button(connection: Connection, zones: Iterable[str]) -> Button:
    """Return the button that adds a node to the zone with the fewest. `zones` has the zone of each node, or ""."""
    sizes = Counter(filter(None, zones))
    return create_button(connection, "Add node", AddNode(min(sizes, key=sizes.__getitem__, default="")))


def _node_buttons(connection: Connection, node: str, status: ProcessStatus) -> list[Button]:
    """Return the buttons for the actions that a local node in this state allows."""
    if status is ProcessStatus.DOWN:
        return [create_button(connection, "Start", Restart(node))]
    kill = create_button(connection, "Kill", Kill(node))
    if status is ProcessStatus.PAUSED:
        return [kill, create_button(connection, "Resume", Resume(node))]
    return [kill, create_button(connection, "Pause", Pause(node))]


def describe_fault(connection: Connection, fault: ActiveFault) -> FaultView:
    """Return the view of a fault, with the button that removes it."""
    return FaultView(
        id=fault.id,
        kind=fault.kind,
        target=fault.target,
        settings=fault.rule.settings,
        nodes=fault.rule.nodes,
        hits=fault.hits,
        expires_in_s=fault.expires_in_s,
        remove=create_button(connection, "Remove", RemoveFault(fault.id)),
    )


def create_point(sample: Sample, snapshot: Snapshot) -> Point:
    """Return a sample's point. A node that is down or paused counts as a fault, whoever caused that."""
    stopped = [node for node in snapshot.nodes if node.status in (ProcessStatus.DOWN, ProcessStatus.PAUSED)]
    if any(node.membership for node in sample.nodes):  # Without a shard map, the members are unknown.
        # `node add` lists a new node a moment before its process exists. It has not failed.
        stopped = [node for node in stopped if node.sample.membership]
    faults = [f"{node.name} {node.status}" for node in stopped]
    if sample.postgres.has_lost_primary:
        faults.append("no Postgres primary")
    faults += [f"{fault.kind} {fault.target}" for fault in snapshot.faults]
    leaders = [shard.leader for shard in snapshot.shards]
    return Point(sample.time_s, sample.protocols, leaders, faults, sample.postgres.broken_connections)


def summarize_operations(samples: Sequence[Sample]) -> list[Traffic]:
    """Return the traffic of each operation over several samples, busiest operation first.

    Quantiles cannot be added, so `p50_s` is the mean of the samples' medians, weighted by their requests, and `p99_s`
    is the highest 99th percentile of any sample.
    """
    by_operation: defaultdict[tuple[str, str], list[Traffic]] = defaultdict(list)
    for sample in samples:
        for traffic in sample.operations:
            by_operation[traffic.protocol, traffic.operation].append(traffic)
    summaries = []
    for (protocol, operation), parts in by_operation.items():
        requests = sum(part.requests for part in parts)
        summary = Traffic(
            protocol=protocol,
            operation=operation,
            requests=requests,
            errors=sum(part.errors for part in parts),
            requests_per_s=sum(part.requests_per_s for part in parts) / len(samples),
            errors_per_s=sum(part.errors_per_s for part in parts) / len(samples),
            p50_s=sum(part.p50_s * part.requests for part in parts) / max(1, requests),
            p99_s=max(part.p99_s for part in parts),
        )
        summaries.append(summary)
    return sorted(summaries, key=lambda summary: summary.requests, reverse=True)
