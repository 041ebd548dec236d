"""Collects what `tenfold status` shows, and arranges it as a document for `--json` and as text.

The `driver` runs on the leader of the metadata shard, and moves replicas between nodes.
`status_view.py` renders the individual parts.
"""

from functools import cached_property
from shlex import quote

from tenfold.client.cli.cluster import status_view as view
from tenfold.client.cli.cluster.health import Evidence, Level, judge_health
from tenfold.client.cli.cluster.limits_view import limits_document, limits_text
from tenfold.client.cli.cluster.outage_view import leaderless_shards, leaderless_text
from tenfold.client.cli.layout import lay_out_table, terminal_width
from tenfold.client.cli.values import JsonObject
from tenfold.cluster.errors import TenfoldError
from tenfold.cluster.faults.controller import Faults
from tenfold.cluster.faults.handles import ActiveFault
from tenfold.cluster.handle import ClusterHandle, NodeStatus
from tenfold.cluster.local.lost_shards import describe_disagreements, explain_lost_shards, find_disagreements
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.local.protocol_start import FAILURE_ADVICE, describe_protocol_failures
from tenfold.cluster.node_address import NodeAddress
from tenfold.cluster.protocols import INTERNAL_PRINCIPAL_PREFIX
from tenfold.cluster.releases import RELEASE, describe_other_releases
from tenfold.proto.gen import meta_pb2, node_pb2

STATUS_QUERY_TIMEOUT_S = 1.0
"""How long `status` waits for each optional part of its report, so that it also works on an unhealthy cluster."""
VOLATILE_REDIS_WARNING = (
    "Redis database 0 (REDIS_URL) is volatile: it loses keys when a node dies. "
    "`tenfold cache configure 0 --write durable` makes it durable, and discards the keys that it holds now."
)
RECOVERY_HINT = "if a majority of a shard's nodes is lost for good, `tenfold recover` shows what can be saved"
HOST_RECOVERY_HINT = f"{RECOVERY_HINT}; run it on a surviving host, after stopping `tenfold serve` there"
HOST_DISAGREEMENT_HINT = (
    "if such a shard stays unavailable, run `tenfold recover` on any host while the others still run; "
    "it compares their copies, and names the host to recover on"
)


class StatusReport:
    """The replies of a cluster's nodes at one moment. `shard_map` is None if no node responds."""

    def __init__(
        self,
        cluster: ClusterHandle,
        statuses: list[NodeStatus],
        shard_map: meta_pb2.ShardMap | None,
        driver: node_pb2.DriverStatusReply | None,
        faults: list[ActiveFault],
    ) -> None:
        self._cluster = cluster
        self._statuses = statuses
        self._shard_map = shard_map
        self._driver = driver
        self._faults = faults
        self._lost = cluster.lost_shards(statuses)
        evidence = Evidence(statuses, shard_map, cluster.settings.shards, cluster.is_local, faults, driver, self._lost)
        self._contact = evidence.find_contact()
        self._health = judge_health(evidence)
        self._disagreements = find_disagreements(node.reply for node in statuses)
        self._leader_count = len(current_leaders(node.reply for node in statuses if node.reply is not None))
        self._shard_count = cluster.settings.shards + 1  # including the metadata shard
        self._members = view.member_states(shard_map) if shard_map is not None else {}
        self._replies = [node.reply for node in statuses if node.reply is not None]
        self._endpoints, self._unavailable = _without_failed(*cluster.endpoints(), self._replies)
        self._pending_reset = view.pending_reset_document(shard_map, statuses)
        self._volatile_redis: bool | None = None

    @classmethod
    async def fetch(cls, cluster: ClusterHandle) -> StatusReport:
        """Ask the nodes. A part that cannot be read now is left out."""
        statuses = await cluster.status()
        shard_map = await _fetch_shard_map(cluster)
        driver = await _fetch_move_status(cluster)
        cluster_id = bytes.fromhex(cluster.settings.cluster_id)
        responding = {node.node: NodeAddress(node.address, cluster_id, node.node) for node in statuses if node.reply}
        async with Faults(responding, cluster.dial) as fault_table:  # An unresponsive node would only add a delay.
            report = cls(cluster, statuses, shard_map, driver, await fault_table.list())
        if report._leader_count and "redis" in report._endpoints:
            report._volatile_redis = await _has_volatile_redis(cluster)
        return report

    @cached_property
    def document(self) -> JsonObject:
        """What the command prints with `--json`."""
        cluster, statuses, shard_map = self._cluster, self._statuses, self._shard_map
        return {
            "dir": cluster.directory and str(cluster.directory),  # None if the cluster was found by its address
            "cluster_id": cluster.settings.cluster_id,
            "release": RELEASE,
            "health": {"level": self._health.level, "summary": self._health.summary},
            "epoch": shard_map.epoch if shard_map is not None else None,
            "shards": cluster.settings.shards,
            "replication_factor": (shard_map or cluster.settings).replication_factor,
            "led": self._leader_count,  # the number of shards that have a leader
            "leaderless": shard_map and leaderless_shards(shard_map, statuses, self._contact),
            "lost_shards": [entry.shard for entry in self._lost],
            "disagreements": [entry.to_document(shard) for shard, entry in self._disagreements.items()],
            "ready": self._leader_count == self._shard_count and self._pending_reset is None and not self._lost,
            "pending_reset": self._pending_reset,
            "endpoints": self._endpoints,
            **view.topology_document(shard_map),
            "redis_volatile": self._volatile_redis,
            "faults": [fault.to_document() for fault in self._faults],
            **view.moves_document(self._driver),
            "degraded_objects": view.degraded_objects_document(statuses),
            "deliveries": view.deliveries_document(statuses),
            "limits": limits_document(statuses),
            "nodes": [
                view.node_document(node, self._members.get(node.node), statuses, self._contact) for node in statuses
            ],
        }

    def text(self, *, verbose: bool) -> str:
        """Return the line of health, the table of nodes, the problems and the cluster's setup."""
        cluster, statuses = self._cluster, self._statuses
        headline = f"{self._health.level}: {self._health.summary}"
        if self._health.level is Level.DOWN:
            headline += f"; start the cluster with `tenfold up --dir {quote(str(cluster.directory))}`"
            problems = []
        else:
            problems = self._list_problems(verbose=verbose)
        rows = [view.status_row(node, self._members.get(node.node), statuses, self._contact) for node in statuses]
        table, troubles = _lay_out_nodes(rows, verbose=verbose)
        paragraphs = [[headline], [table], [*troubles, *problems], self._describe_setup(verbose=verbose)]
        return "\n\n".join("\n".join(lines) for lines in paragraphs if lines)

    def _list_problems(self, *, verbose: bool) -> list[str]:
        statuses, is_local = self._statuses, self._cluster.is_local
        releases = {node.node: node.reply.release for node in statuses if node.reply is not None}
        other_releases = describe_other_releases(releases, is_local=is_local)
        lines = [
            *filter(None, [other_releases]),
            *(f"{failure}; {FAILURE_ADVICE}" for failure in describe_protocol_failures(self._replies)),
            *view.pending_reset_text(self._pending_reset),
            *view.moves_text(self._driver),
            *(view.stalls_text(statuses) if verbose else ()),
            *view.degraded_objects_text(statuses),
            *view.deliveries_text(statuses),
            *limits_text(statuses, verbose=verbose),
            *view.faults_text(self._faults),
            *(leaderless_text(self._shard_map, statuses, self._contact) if self._shard_map is not None else ()),
            *describe_disagreements(self._disagreements),
        ]
        if self._lost:
            lines.append(explain_lost_shards(self._lost))
        elif self._disagreements and not is_local:  # A damaged leader may still count as one.
            lines.append(HOST_DISAGREEMENT_HINT)
        elif self._leader_count < self._shard_count and not other_releases:
            lines.append(RECOVERY_HINT if is_local else HOST_RECOVERY_HINT)
        return lines

    def _describe_setup(self, *, verbose: bool) -> list[str]:
        cluster, shard_map = self._cluster, self._shard_map
        describe_endpoints = view.endpoints_text if verbose else view.folded_endpoints_text
        lines = describe_endpoints(cluster.settings.protocols, self._endpoints, self._unavailable)
        if cluster.forwarded_ports is not None:
            lines.append(f"the nodes are reached through the forwarded port {cluster.forwarded_ports}")
        if self._volatile_redis:
            lines.append(VOLATILE_REDIS_WARNING)
        if shard_map is not None:
            lines += view.idle_text(shard_map, self._driver)
            lines += view.zones_text(shard_map) + view.topology_text(shard_map)
        return lines + view.redundancy_text((shard_map or cluster.settings).replication_factor)


def _without_failed(
    endpoints: dict[str, str], unavailable: dict[str, str], replies: list[node_pb2.StatusReply]
) -> tuple[dict[str, str], dict[str, str]]:
    """Return the result of `ClusterHandle.endpoints`, with a protocol that has failed on all nodes as unavailable."""
    failed = {
        protocol: replies[0].protocol_failures[protocol]
        for protocol in endpoints
        if replies and all(protocol in reply.protocol_failures for reply in replies)
    }
    return {name: address for name, address in endpoints.items() if name not in failed}, unavailable | failed


def _lay_out_nodes(rows: list[list[object]], *, verbose: bool) -> tuple[str, list[str]]:
    """Return the table of nodes, and lines about their trouble. Only a terminal gets those instead of a column."""
    nodes = [dict(zip(view.STATUS_COLUMNS, row, strict=True)) for row in rows]
    width = terminal_width()
    troubles = [f"{node['node']}: {node['trouble']}" for node in nodes if node["trouble"]]
    hidden = set() if verbose else {*view.VERBOSE_STATUS_COLUMNS}
    if all(node["zone"] == view.NO_VALUE for node in nodes):
        hidden.add("zone")
    if width is not None or not troubles:
        hidden.add("trouble")
    columns = [column for column in view.STATUS_COLUMNS if column not in hidden]
    optional = [column for column in view.OPTIONAL_STATUS_COLUMNS if column in columns]
    table = lay_out_table(columns, [[node[column] for column in columns] for node in nodes], width, optional)
    return table, [] if width is None else troubles


async def _has_volatile_redis(cluster: ClusterHandle) -> bool | None:
    """Return whether the database of REDIS_URL is in memory only, or None if its settings cannot be read now."""
    from tenfold.client.cache.settings import MAIN_DATABASE
    from tenfold.client.clusters import create_client

    principal = f"{INTERNAL_PRINCIPAL_PREFIX}status"
    try:
        async with create_client(cluster, deadline_s=STATUS_QUERY_TIMEOUT_S, principal=principal) as client:
            settings_by_database = await client.cache.settings()
            return settings_by_database[MAIN_DATABASE].write == "none"
    except TenfoldError:
        return None


async def _fetch_shard_map(cluster: ClusterHandle) -> meta_pb2.ShardMap | None:
    """Return the newest shard map that any node reports, or None if no node responds."""
    try:
        return await cluster.fetch_shard_map()
    except TenfoldError:
        return None


async def _fetch_move_status(cluster: ClusterHandle) -> node_pb2.DriverStatusReply | None:
    """Return the state of replica moves, or None if the metadata shard has no reachable leader."""
    try:
        return await cluster.driver_status(STATUS_QUERY_TIMEOUT_S)
    except TenfoldError:
        return None
