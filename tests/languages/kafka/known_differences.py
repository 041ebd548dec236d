"""The responses in which Tenfold differs from Apache Kafka on purpose, by scenario and step.

docs/services/streams.md lists those that a program can notice.
"""


def error(kafka, tenfold):
    return f"error_code: Kafka {kafka}, Tenfold {tenfold}"


NO_ROWS = "topics: Kafka has 0, Tenfold 1"

KNOWN_DIFFERENCES = {
    "produce": {
        # Refused by name. Kafka clears the flag without a word.
        "append time set by the producer": error("NONE", "INVALID_TIMESTAMP"),
    },
    "idempotence": {
        # For 90 seconds after an election, the missing batch may still be on its way to the old leader.
        "gap": error("OUT_OF_ORDER_SEQUENCE_NUMBER", "NOT_LEADER_OR_FOLLOWER"),
        "new epoch that does not start at 0": error("OUT_OF_ORDER_SEQUENCE_NUMBER", "NOT_LEADER_OR_FOLLOWER"),
        # Kafka lets such a batch overtake a refused first one, whose records are then lost (KAFKA-15591).
        "unknown producer that does not start at 0": error("NONE", "NOT_ENOUGH_REPLICAS"),
        "first batch of a partition that does not start at 0": error("NONE", "NOT_ENOUGH_REPLICAS"),
    },
    "fetch_and_list_offsets": {
        # Kafka refuses the request, and Tenfold answers both questions.
        "a partition twice": "partitions: Kafka has 1, Tenfold 2",
    },
    "committed_offsets": {
        # A group exists only while it has members or offsets. This error makes every client join again.
        "member of a missing group": error("GROUP_ID_NOT_FOUND", "UNKNOWN_MEMBER_ID"),
        "member of a missing group in version 8": error("ILLEGAL_GENERATION", "UNKNOWN_MEMBER_ID"),
        "a group whose offsets are gone": "group_state: Kafka Empty, Tenfold Dead",
        # Refused by name. Kafka accepts it only for old clients.
        "empty group name": error("NONE", "INVALID_GROUP_ID"),
        # Each partition repeats the error, so that a client that reads only the partitions cannot miss it.
        "delete offsets of a missing group": NO_ROWS,
    },
    "classic_group": {
        # Groups have no configs to describe or alter.
        "describe": "authorized_operations: Kafka 3400, Tenfold 328",
        # A new member gets its id without a second request (KIP-394), which every client accepts.
        "new member in version 4": error("MEMBER_ID_REQUIRED", "NONE"),
    },
    "incremental_group": {
        # As for the classic protocol.
        "heartbeat in a missing group": error("GROUP_ID_NOT_FOUND", "UNKNOWN_MEMBER_ID"),
        # The field is nullable, and the member has no pattern.
        "describe": "subscribed_topic_regex: Kafka , Tenfold None",
        # Each partition repeats the error.
        "read: earlier epoch": NO_ROWS,
        "read: later epoch": NO_ROWS,
        "read: unknown": NO_ROWS,
        # An empty member id counts as none, and anyone may read offsets.
        "read: outsider": error("UNKNOWN_MEMBER_ID", "NONE"),
        # The member's epoch is checked in every version, so the old one is safe.
        "commit in version 8": error("UNSUPPORTED_VERSION", "NONE"),
    },
    "transactions": {
        # Kafka leaves out a partition whose only offset is pending. Tenfold reports UNSTABLE_OFFSET_COMMIT for it.
        "all pending offsets, stable=1": NO_ROWS,
    },
    "topics": {
        # The topic is ready in the first response.
        "automatic creation": error("UNKNOWN_TOPIC_OR_PARTITION", "NONE"),
    },
    "configs": {
        # Both refuse these.
        "invalid topic": error("INVALID_TOPIC_EXCEPTION", "UNKNOWN_TOPIC_OR_PARTITION"),
        "alter to retention.ms=None": error("INVALID_REQUEST", "INVALID_CONFIG"),
        # There are no segment files to preallocate.
        "create with preallocate=TRUE": error("NONE", "INVALID_CONFIG"),
        "alter to preallocate=TRUE": error("NONE", "INVALID_CONFIG"),
        # The values and names that Kafka 3 allows are still accepted.
        "create with segment.bytes=1000": error("INVALID_CONFIG", "NONE"),
        "alter to segment.bytes=1000": error("INVALID_CONFIG", "NONE"),
        "default of message.downconversion.enable": "value: Kafka None, Tenfold ['true', 1]",
        "default of message.format.version": "value: Kafka None, Tenfold ['3.0-IV1', 2]",
        "default of message.timestamp.difference.max.ms": "value: Kafka None, Tenfold ['9223372036854775807', 5]",
        # A topic keeps its records until told otherwise, whichever protocol has created it.
        "default of retention.ms": "value: Kafka 604800000, Tenfold -1",
    },
}
