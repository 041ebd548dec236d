"""Decides whether the nodes' audits of blobs (node/engines/blob/audit.py) still describe the cluster."""

from collections.abc import Mapping, Sequence

from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.node_pb2 import StatusReply


def condition_of(incarnation: int, setbacks: int) -> str:
    """Return a text that changes when a node restarts, loses a chunk file or fails to store one."""
    return f"{incarnation}.{setbacks}"


def unaudited_shards(replies: Sequence[StatusReply], leaders: Mapping[int, str]) -> list[int]:
    """Return the led shards in which the redundancy of blobs is unknown, because their last audit is outdated."""
    if not any(reply.HasField("blob_audit") for reply in replies):
        return []
    conditions = {reply.node: reply.blob_audit.condition for reply in replies}
    audited = {
        (shard, reply.node) for reply in replies if _is_current(reply, conditions) for shard in reply.blob_audit.shards
    }
    return sorted(shard for shard, leader in leaders.items() if shard != META_SHARD and (shard, leader) not in audited)


def _is_current(auditor: StatusReply, conditions: Mapping[str, str]) -> bool:
    """Return whether the nodes that an audit has asked are unchanged, and no other has come within its reach."""
    witnesses = auditor.blob_audit.witnesses
    has_all_witnesses = all(peer in witnesses for peer in auditor.peers_up if peer in conditions)
    return has_all_witnesses and all(conditions.get(node) == witnesses[node] for node in witnesses)
