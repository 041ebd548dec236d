"""A topic's rules for its records: their size, their keys and their timestamps. They have Kafka's names and meanings.

The partition enforces them as it applies an append, so they bind every producer. It decodes no records for that,
because the node that has received a batch adds a `StreamRecords` summary to the operation. Producers call the same
function to learn which of their records a partition refuses.
"""

import re
from typing import NamedTuple

from tenfold.cluster.formats.record_batches import NO_TIMESTAMP
from tenfold.proto.gen.stream_pb2 import StreamRecords, StreamRules, StreamSettings

MAX_MESSAGE_BYTES = "max.message.bytes"
TIMESTAMP_TYPE = "message.timestamp.type"
TIMESTAMP_BEFORE_MAX = "message.timestamp.before.max.ms"
TIMESTAMP_AFTER_MAX = "message.timestamp.after.max.ms"
LIMIT_MAX = 2**63 - 1

# Kafka's error codes.
MESSAGE_TOO_LARGE = 10
INVALID_TIMESTAMP = 32
INVALID_RECORD = 87


class Violation(NamedTuple):
    """Kafka's error code for a broken rule, and a message that names the rule."""

    error: int
    message: str


def rules_of(settings: StreamSettings) -> StreamRules:
    """Return the rules that have been set for a topic."""
    configs = {config.name: config.value for config in settings.configs}

    def limit(name: str) -> int | None:
        # Only Kafka's endpoint validates configs, and no value in a log entry may stop a replica.
        is_number = re.fullmatch(r"[-+]?[0-9]{1,19}", configs.get(name, ""))
        return max(0, min(int(configs[name]), LIMIT_MAX)) if is_number else None

    return StreamRules(
        needs_key=settings.compacted,
        uses_append_time=configs.get(TIMESTAMP_TYPE) == "LogAppendTime",
        batch_bytes_max=limit(MAX_MESSAGE_BYTES),
        before_ms_max=limit(TIMESTAMP_BEFORE_MAX),
        after_ms_max=limit(TIMESTAMP_AFTER_MAX),
    )


def find_violation(rules: StreamRules, batch_bytes: int, records: StreamRecords, now_ms: int) -> Violation | None:
    """Return the first rule that a batch breaks at the Unix time `now_ms`, or None.

    Replicas call this as they apply log entries, so a further rule needs a new field in `records`.
    """
    if rules.HasField("batch_bytes_max") and batch_bytes > rules.batch_bytes_max:
        message = f"the batch has {batch_bytes} bytes; {MAX_MESSAGE_BYTES}={rules.batch_bytes_max}"
        return Violation(MESSAGE_TOO_LARGE, message)
    if rules.needs_key and records.lacks_key:
        return Violation(INVALID_RECORD, "a compacted topic cannot accept a record without a key")
    if rules.uses_append_time or records.latest_ms == NO_TIMESTAMP:
        return None
    if rules.HasField("before_ms_max") and records.earliest_ms < now_ms - rules.before_ms_max:
        message = f"the timestamp {records.earliest_ms} violates {TIMESTAMP_BEFORE_MAX}={rules.before_ms_max}"
        return Violation(INVALID_TIMESTAMP, message)
    if rules.HasField("after_ms_max") and records.latest_ms > now_ms + rules.after_ms_max:
        message = f"the timestamp {records.latest_ms} violates {TIMESTAMP_AFTER_MAX}={rules.after_ms_max}"
        return Violation(INVALID_TIMESTAMP, message)
    return None


def batch_bytes_max(rules: StreamRules, default: int) -> int:
    """Return the size up to which a producer that prefers `default` may fill a batch."""
    return min(default, rules.batch_bytes_max) if rules.HasField("batch_bytes_max") else default
