"""The layout of the stream state machine's ordered key space. The first byte of a key is the kind of its row.

Below, `P` is a partition's name and a NUL byte, and `G` is a group's name and a NUL byte. Integers are big-endian, so
keys sort by them. Each constant's docstring has the form "rest of the key -> value". The aggregate is empty for
ordinary records.

*Shard time* is the replicated clock that log entries carry, in milliseconds. A batch's *cumulative bytes* are the size
of all batches ever appended to its partition, up to and including it. A transaction *marker* commits or aborts a
transaction, and its *number* counts the decisions of the transactional id (see transactions.py).
"""

import struct

from tenfold.cluster.formats.key_ranges import prefix_end

INT64 = struct.Struct(">q")

# -- rows of a partition -----------------------------------------------------------------------------------------------

PARTITION = b"f"
"""partition name -> StreamPartition"""
BATCH = b"b"
"""P, last offset, shard time, cumulative bytes, aggregate -> record batch"""
TIME_INDEX = b"w"
"""P, timestamp -> last offset of the first batch that reaches the timestamp"""
PRODUCER_STATE = b"s"
"""P, producer id -> epoch, sequence numbers and offset of the producer's latest batches"""
OPEN_TRANSACTION = b"t"
"""P, producer id -> first offset of the producer's open transaction"""
ABORTED_TRANSACTION = b"a"
"""P, offset of the abort marker -> producer id, first offset, and last stable offset after the abort"""
PARTITION_MARKER = b"m"
"""P, producer id -> number and epoch of the latest transaction marker"""
EVENT_INDEX = b"e"
"""P, length of the aggregate, aggregate, last offset -> shard time and cumulative bytes, to complete the BATCH key"""

# -- rows of a consumer group ------------------------------------------------------------------------------------------

GROUP = b"g"
"""group name -> the group's membership, as `ConsumerGroup` or `IncrementalGroup` encodes it"""
OFFSET = b"o"
"""G, partition name -> StreamOp with the committed offset"""
PENDING_OFFSET = b"q"
"""G, producer id, partition name -> StreamOp with an offset that an open transaction has written"""
PENDING_ORDER = b"v"
"""G, partition name -> the producers whose pending offsets are newer than the committed one, oldest first"""
GROUP_MARKER = b"u"
"""G, producer id -> number and epoch of the latest transaction marker"""

# -- topics and producers ----------------------------------------------------------------------------------------------

TOPIC = b"n"
"""topic name -> StreamOp with the partition count and the settings"""
TRANSACTION = b"i"
"""transactional id -> StreamTransaction"""
TRANSACTIONAL_ID = b"p"
"""producer id -> transactional id"""
PRODUCER_COUNTER = b"c"
"""The number of producer ids that this shard has allocated."""
FIRST_GAP = b"r"
"""The StreamGap with which a new partition begins. Only a restored shard has it (see partition_gaps.py)."""
IDLE_MARK = b"z"
"""key of a producer's row -> its checksum, and the shard time since which it is unchanged (see idle_producers.py)"""

BATCH_SENTINELS = (b"a\xff", b"b\xff")
"""The keys of two empty rows that sort just before and just after all BATCH rows.

The storage engine skips deleted rows one by one until it compacts them. Without these rows, a lookup of a missing
neighbour could read hundreds of megabytes of deleted batches.
"""


NAME_BYTES_MAX = 249
"""The limit for group names and transactional ids. It equals Kafka's limit for topic names."""


def is_valid_name(name: str) -> bool:
    """Return whether `name` can be the name of a group or a transactional id."""
    return 0 < len(name.encode()) <= NAME_BYTES_MAX and "\0" not in name


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the start and the exclusive end of the keys with a prefix."""
    return prefix, prefix_end(prefix)


def group_prefix(kind: bytes, group: str) -> bytes:
    """Return the prefix of a group's rows of one kind."""
    return kind + group.encode() + b"\0"


def group_name_in(key: bytes) -> str:
    """Return the name of the group to which a row belongs."""
    return key[1:].partition(b"\0")[0].decode()


def trailing_int(data: bytes) -> int:
    """Return the integer in the last eight bytes of a key or value."""
    number: int = INT64.unpack(data[-INT64.size :])[0]
    return number
