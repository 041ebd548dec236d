"""Describes the cluster of a history for its header, and in one line for the heading of a report."""

from collections.abc import Iterator, Sequence

import msgspec

from tenfold.chaos.base.report.markup import format_count
from tenfold.chaos.selftest.history import Header
from tenfold.cluster.ring.zones import zones_of
from tenfold.cluster.topology import Topology
from tenfold.cluster.types import META_SHARD
from tenfold.proto.gen.meta_pb2 import ShardMap


def describe_layout(shard_map: ShardMap, nodes: Sequence[str]) -> dict[str, object]:
    """Return the nodes, the replicas of each shard, the election timeout and the zones, for a header."""
    replicas = {str(shard.id): [replica.node for replica in shard.replicas] for shard in shard_map.shards}
    data_shards = len(shard_map.shards) - 1  # without the metadata shard
    timeout_s = Topology.of(shard_map).election_timeout_s
    layout = {"nodes": nodes, "shards": data_shards, "replicas": replicas, "election_timeout_s": timeout_s}
    return layout | ({"zones": zones} if (zones := zones_of(shard_map)) else {})


def describe_settings(header: Header) -> str:
    """Return a text such as `5 nodes, 3 replicas, 6 shards, election timeout 1 s`, with all that the header states."""
    return ", ".join(_settings(header))


def _settings(header: Header) -> Iterator[str]:
    cluster = header.cluster
    if nodes := cluster.get("nodes"):
        yield format_count(nodes if isinstance(nodes, int) else len(nodes), "node")
    # The metadata shard may have more replicas than the others.
    counts = [len(nodes) for shard, nodes in cluster.get("replicas", {}).items() if int(shard) != META_SHARD]
    if counts:
        yield format_count(min(counts), "replica")
    if shards := cluster.get("shards"):
        yield format_count(shards, "shard")
    if zones := list(dict.fromkeys([*header.options.get("zones", ()), *cluster.get("zones", {}).values()])):
        yield f"{'zone' if len(zones) == 1 else 'zones'} {' '.join(zones)}"
    topology = msgspec.convert(cluster.get("topology") or header.options.get("topology", {}), Topology)
    if topology.round_trips:
        yield "round trips " + " ".join(map(str, topology.round_trips))
    if topology.leaders:
        yield f"leaders in {topology.leaders}"
    if timeout_s := cluster.get("election_timeout_s"):
        yield f"election timeout {timeout_s:g} s"
    if header.options.get("sync") is False:
        yield "no fsync"
    if sync_ms := header.options.get("simulated_sync_ms"):
        yield f"simulated with syncs of {sync_ms:g} ms"
