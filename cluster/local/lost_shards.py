"""Find the shards that can never have a leader again, so that nothing waits for them.

A quarantined replica never votes again, and only a leader can replace it. A shard is therefore *lost* once no intact
replica has a majority of intact voters. It is also *destroyed* if no replica is left that has its log. Both are decided
from the replicas' own reports, because the shard map may be lost too, and only if every node responds.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen import node_pb2

LOG_MISSING = "its log is missing"
"""The reason for quarantining a replica that a node may have held before, but has no log of."""


class LostShard(NamedTuple):
    shard: int
    is_destroyed: bool


def find_lost_shards(replies: Sequence[node_pb2.StatusReply | None], data_shards: int) -> list[LostShard]:
    """Return the lost shards. `replies` has the status of each node of the cluster, or None if it did not respond."""
    statuses = [reply for reply in replies if reply is not None]
    if len(statuses) < len(replies):
        return []
    # Until such a node has reached the metadata leader, it does not know which replicas it had.
    has_wiped_node = any(status.lost for status in statuses)
    replicas_by_shard: defaultdict[int, list[node_pb2.ReplicaStatus]] = defaultdict(list)
    for status in statuses:
        for replica in status.replicas:
            replicas_by_shard[replica.shard].append(replica)
    lost = []
    for shard in range(META_SHARD, data_shards + 1):
        replicas = replicas_by_shard[shard]
        quarantine_reasons = {replica.quarantine for replica in replicas if replica.quarantine}
        intact = [replica for replica in replicas if not replica.quarantine]
        if (quarantine_reasons or has_wiped_node) and not _can_elect(intact):
            has_log = any(replica.last_index for replica in intact) or bool(quarantine_reasons - {LOG_MISSING})
            lost.append(LostShard(shard, is_destroyed=not has_log))
    return lost


def _can_elect(intact: Sequence[node_pb2.ReplicaStatus]) -> bool:
    """Return whether the intact replicas are a majority of the voters that one of them knows."""
    intact_ids = {replica.replica for replica in intact}
    return any(2 * len(intact_ids.intersection(replica.voters)) > len(replica.voters) for replica in intact)


def describe_lost_shards(lost: Sequence[LostShard]) -> str:
    """Say what happened to the shards, as in `every replica of shards 2, 5 has lost its log`."""
    clauses = []
    if destroyed := [entry.shard for entry in lost if entry.is_destroyed]:
        clauses.append(f"every replica of {name_shards(destroyed)} has lost its log")
    if outvoted := [entry.shard for entry in lost if not entry.is_destroyed]:
        clauses.append(f"too few replicas of {name_shards(outvoted)} are intact to elect a leader")
    return ", and ".join(clauses)


def name_shards(shards: Iterable[int]) -> str:
    """Return `shard 2` or `shards meta, 2, 5`."""
    names = ["meta" if shard == META_SHARD else str(shard) for shard in shards]
    return f"{'shard' if len(names) == 1 else 'shards'} {', '.join(names)}"
