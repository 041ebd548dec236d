"""Count the frames, fsyncs and log entries of a cluster in virtual time."""

from collections import Counter


def read_counts(world):
    counts = Counter()
    for node in world.nodes.values():
        counts["frames"] += node.peers.counters()["peer_frames_sent"]
        counts["fsyncs"] += node.ready_loop.synced_rounds
        counts["entries"] += sum(replica.core.log.last_index for replica in node.shards.led_replicas())
    return counts
