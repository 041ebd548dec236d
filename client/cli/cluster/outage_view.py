"""Says for `status` and `ring` which shards have no leader, and why. Nothing here does any I/O."""

from collections.abc import Sequence

from tenfold.cluster.formats.counts import join_names
from tenfold.cluster.grouping import group_by_key
from tenfold.cluster.handle import NodeStatus
from tenfold.cluster.local.lost_shards import name_shards
from tenfold.cluster.local.node_client import current_leaders
from tenfold.cluster.local.replica_troubles import replica_troubles
from tenfold.cluster.membership.contact import Contact
from tenfold.proto.gen import meta_pb2


def leaderless_shards(
    shard_map: meta_pb2.ShardMap, statuses: Sequence[NodeStatus], contact: Contact
) -> dict[int, dict[str, str]]:
    """Return the result of `replica_troubles` for the shards that have no leader."""
    leaders = current_leaders(status.reply for status in statuses if status.reply is not None)
    return {
        shard: troubles
        for shard, troubles in replica_troubles(shard_map, statuses, contact).items()
        if shard not in leaders
    }


def leaderless_text(shard_map: meta_pb2.ShardMap, statuses: Sequence[NodeStatus], contact: Contact) -> list[str]:
    """Return lines such as "no leader in shards 2, 5: n3 is down and n4 is cut off"."""
    causes = (
        (join_names([f"{node} {trouble}" for node, trouble in troubles.items()]) or "all replicas respond", shard)
        for shard, troubles in leaderless_shards(shard_map, statuses, contact).items()
    )
    return [f"no leader in {name_shards(shards)}: {cause}" for cause, shards in group_by_key(causes).items()]
