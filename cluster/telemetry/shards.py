"""Combines the nodes' views of their replicas into one view of each shard."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from tenfold.cluster.telemetry.samples import ReplicaSample, ShardSample
from tenfold.proto.gen import meta_pb2, node_pb2


class ShardRates(defaultdict[int, float]):
    """The requests per second of each shard, summed over its replicas."""

    def __init__(self) -> None:
        super().__init__(float)

    def add_node(self, before: node_pb2.StatusReply, after: node_pb2.StatusReply, elapsed_s: float) -> None:
        """Add the requests between two status replies of one node, taken `elapsed_s` apart."""
        is_same_process = (before.incarnation, before.pid) == (after.incarnation, after.pid)
        earlier = {(old.shard, old.replica): old.requests for old in before.replicas} if is_same_process else {}
        for replica in after.replicas:
            # A replica that is quarantined reports no requests, whatever it reported before.
            new_requests = max(0, replica.requests - earlier.get((replica.shard, replica.replica), 0))
            self[replica.shard] += new_requests / elapsed_s


def sample_shards(
    shard_map: meta_pb2.ShardMap, statuses: Iterable[node_pb2.StatusReply], rates: ShardRates
) -> tuple[ShardSample, ...]:
    """Return every shard of the map, with what the nodes that replied report about it."""
    reports: defaultdict[int, dict[str, node_pb2.ReplicaStatus]] = defaultdict(dict)
    for status in statuses:
        for replica in status.replicas:
            reports[replica.shard][status.node] = replica
    return tuple(_sample_shard(row, reports[row.id], rates[row.id]) for row in shard_map.shards)


def _sample_shard(
    row: meta_pb2.Shard, reports: Mapping[str, node_pb2.ReplicaStatus], requests_per_s: float
) -> ShardSample:
    """Combine the `reports` of a shard's replicas, by node, into its leader, commit index and replication lags."""
    term = max((report.term for report in reports.values()), default=0)
    # A leader of an earlier term has been deposed, although it may not know that yet.
    leader = next((node for node, report in reports.items() if report.role == "leader" and report.term == term), "")
    commit_index = max((report.commit_index for report in reports.values()), default=0)
    lags = {report.replica: commit_index - report.last_index for report in reports.values()}
    if leader:
        lags |= _find_lags(reports[leader], reports.values())

    replicas = []
    for replica in row.replicas:
        report = reports.get(replica.node)
        if report is None or report.replica != replica.id:
            report = node_pb2.ReplicaStatus()
        stage = meta_pb2.Replica.Stage.Name(replica.stage).lower()
        lag = max(0, lags[replica.id]) if replica.id in lags else None
        replicas.append(ReplicaSample(replica.node, stage, report.role, report.applied_index, lag))
    return ShardSample(row.id, leader, term, commit_index, tuple(replicas), requests_per_s)


def _find_lags(leader: node_pb2.ReplicaStatus, reports: Iterable[node_pb2.ReplicaStatus]) -> dict[int, int]:
    """Return how many committed entries each replica lacks, by its ID. A replica whose lag is unknown is left out.

    The leader's figures are from one instant, and include the replicas whose nodes are down. But a match index is 0
    until the replica has answered this leader. Its own commit index then stands in, because the entries after that may
    differ from the leader's.
    """
    committed = {report.replica: report.commit_index for report in reports}
    lags = {leader.replica: 0}
    for peer in leader.progress:
        if peer.match_index or peer.replica in committed:
            lags[peer.replica] = leader.commit_index - max(peer.match_index, committed.get(peer.replica, 0))
    return lags
