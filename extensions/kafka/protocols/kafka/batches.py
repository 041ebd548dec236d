"""Validation of a produced record batch against its topic's configs, with the errors of Kafka's LogValidator."""

import time

from kio.schema.errors import ErrorCode
from kio.schema.produce.v8.request import ProduceRequest

from tenfold.cluster.formats.record_batches import (
    HEADER,
    LENGTH_END,
    LOG_APPEND_TIME,
    RECORDS_MAX,
    TRANSACTIONAL,
    ZSTD,
    check_records,
    has_valid_checksum,
    is_valid_batch,
    read_header,
    summarise,
    with_max_time,
)
from tenfold.cluster.formats.record_rules import find_violation
from tenfold.cluster.pieces import Pieces
from tenfold.extensions.kafka.protocols.kafka.configs import BATCH_BYTES_MAX, DEFAULT_AFTER_MS_MAX
from tenfold.extensions.kafka.protocols.kafka.errors import KafkaError
from tenfold.proto.gen.stream_pb2 import StreamOp, StreamRecords, StreamRules

FIRST_VERSION_WITH_ZSTD = 7


def check_batch(batch: bytes, request: ProduceRequest, topic_rules: StreamRules) -> Pieces[StreamOp]:
    """Return the operation that appends a batch of a Produce request. Raises KafkaError if Kafka would refuse it.

    Kafka checks a topic's rules before the sequence numbers, and has defaults for them, so this does not leave them to
    the partition. The batch gets its highest timestamp filled in, because searches by time rely on it.
    """
    rules = StreamRules(batch_bytes_max=BATCH_BYTES_MAX, after_ms_max=DEFAULT_AFTER_MS_MAX)
    rules.MergeFrom(topic_rules)
    _check_rules(rules, batch, summarise(set(), lacks_key=False))  # The size counts before anything is decoded.
    if not is_valid_batch(batch):
        # Clients retry CORRUPT_MESSAGE, which helps only if the batch was damaged on its way.
        is_one_batch = len(batch) >= HEADER.size and read_header(batch).length == len(batch) - LENGTH_END
        is_damaged = is_one_batch and not has_valid_checksum(batch)
        code = ErrorCode.corrupt_message if is_damaged else ErrorCode.invalid_record
        raise KafkaError(code, "records must be one batch of format 2 with a valid checksum")
    _check_header(batch, request)
    try:
        records = yield from check_records(batch)  # One undecodable batch would stop every reader of its partition.
    except ValueError as error:
        raise KafkaError(ErrorCode.invalid_record, str(error)) from None
    _check_rules(rules, batch, records)
    header = read_header(batch)
    if header.max_time_ms < header.base_time_ms:
        batch = with_max_time(batch, records.latest_ms)
    return StreamOp(kind=StreamOp.APPEND, data=batch, records=records)


def _check_rules(rules: StreamRules, batch: bytes, records: StreamRecords) -> None:
    if (violation := find_violation(rules, len(batch), records, time.time_ns() // 1_000_000)) is not None:
        raise KafkaError(violation.error, violation.message)


def _check_header(batch: bytes, request: ProduceRequest) -> None:
    """Reject a header with too many records, an unsupported codec or timestamp type, or wrong producer fields."""
    header = read_header(batch)
    if header.record_count > RECORDS_MAX:
        problem = f"the batch has {header.record_count} records, at most {RECORDS_MAX}"
        raise KafkaError(ErrorCode.message_too_large, problem)
    if header.base_offset:
        raise KafkaError(ErrorCode.invalid_record, f"the base offset of a batch must be 0, not {header.base_offset}")
    if header.codec > ZSTD:  # zstd has the highest number of all codecs
        raise KafkaError(ErrorCode.corrupt_message, f"compression {header.codec} is unknown")
    if header.codec == ZSTD and request.__version__ < FIRST_VERSION_WITH_ZSTD:
        raise KafkaError(ErrorCode.unsupported_compression_type, "zstd needs Produce version 7")
    if header.attributes & LOG_APPEND_TIME:
        raise KafkaError(ErrorCode.invalid_timestamp, "a producer must not set the timestamp type to LogAppendTime")
    if header.producer_id >= 0 and header.base_sequence < 0:
        raise KafkaError(ErrorCode.invalid_record, "a batch with a producer id needs a sequence number")
    is_transactional = bool(header.attributes & TRANSACTIONAL)
    if is_transactional and not request.transactional_id:
        raise KafkaError(
            ErrorCode.transactional_id_authorization_failed, "a transactional batch needs transactional_id"
        )
    if is_transactional and header.producer_id < 0:
        raise KafkaError(ErrorCode.invalid_record, "a transactional batch needs a producer id")
