"""Finds the partition for a record that another service delivers through its outbox, such as a bucket's event.

The sender chooses a partition by the count that it once read from the catalog. The topic may since have gained
partitions, or have been created again with fewer. Each partition therefore knows the current count, and forwards a
record whose key belongs elsewhere. A record for a partition that does not exist goes to the first, which every topic
has. No delivery needs the catalog's shard.
"""

from tenfold.cluster.formats.record_batches import partition_name, partition_of_key
from tenfold.cluster.formats.record_rules import Violation, find_violation, rules_of
from tenfold.cluster.ports import ReadView
from tenfold.node.engines.stream import keys
from tenfold.proto.gen.stream_group_pb2 import GroupRow
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamPartition

HOPS_MAX = 4
"""Partitions disagree about their count during a change. After this many hops, any open one keeps the record."""


def find_delivery_violation(append: StreamOp, view: ReadView) -> Violation | None:
    """Return the rule of its topic that a delivered record breaks. Its timestamp is valid however late it arrives."""
    stored = view.get(keys.PARTITION + partition_name(append.topic, append.partition)) or b""
    rules = rules_of(StreamPartition.FromString(stored).settings)
    return find_violation(rules, len(append.data), append.records, now_ms=append.records.latest_ms)


def choose_partition(record: GroupRow, hops: int, view: ReadView) -> int | None:
    """Return the partition that should get a record that has reached `record.partition`, or None if none can.

    `view` is the state of the streams in that partition's shard, and `hops` is how often the record was forwarded.
    """
    stored = view.get(keys.PARTITION + partition_name(record.topic, record.partition))
    if stored is None:
        return 0 if record.partition else None
    settings = StreamPartition.FromString(stored).settings
    closed = set(settings.kinesis.closed_partitions)
    # The count is unknown if a release up to 0.10.0 was the last to change the topic.
    if record.partition not in closed and (hops >= HOPS_MAX or not settings.partition_count):
        return record.partition
    if hops >= 2 * HOPS_MAX:
        return None
    # Resharding adds the new partitions at the end, so the one after the last closed partition is open.
    count = settings.partition_count or max(closed) + 2
    open_partitions = [partition for partition in range(count) if partition not in closed] if closed else range(count)
    return open_partitions[partition_of_key(record.name, len(open_partitions))] if open_partitions else None
