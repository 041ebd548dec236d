"""The error codes of the stream engine. Codes below 1000 have Kafka's numbers, and reach Kafka clients unchanged."""

NONE = 0
UNKNOWN_TOPIC_OR_PARTITION = 3
NOT_LEADER_OR_FOLLOWER = 6
REQUEST_TIMED_OUT = 7
COORDINATOR_LOAD_IN_PROGRESS = 14
NOT_COORDINATOR = 16
ILLEGAL_GENERATION = 22
INCONSISTENT_GROUP_PROTOCOL = 23
INVALID_GROUP_ID = 24
UNKNOWN_MEMBER_ID = 25
REBALANCE_IN_PROGRESS = 27
TOPIC_ALREADY_EXISTS = 36
INVALID_PARTITIONS = 37
PARTITION_CLOSED = 44
"""Resharding has closed the partition. This is Kafka's POLICY_VIOLATION, which producers do not retry."""
OUT_OF_ORDER_SEQUENCE_NUMBER = 45
INVALID_PRODUCER_EPOCH = 47
INVALID_TXN_STATE = 48
CONCURRENT_TRANSACTIONS = 51
NON_EMPTY_GROUP = 68
GROUP_ID_NOT_FOUND = 69
FENCED_INSTANCE_ID = 82
FENCED_MEMBER_EPOCH = 110
UNRELEASED_INSTANCE_ID = 111
STALE_MEMBER_EPOCH = 113
INVALID_REGULAR_EXPRESSION = 128

AGGREGATE_CHANGED = 1000
"""In event sourcing: the last event of the entity (aggregate) is not at the offset that an append expects."""
SEQUENCE_GAP = 1001
"""An earlier batch of the same producer is missing. It may still be on its way."""
SETTINGS_CHANGED = 1002
"""The settings of a topic do not have the version that a change expects."""
UNKNOWN_SEQUENCE = 1003
"""The partition knows no batch of the producer, and this one is not its first."""
