"""Kafka's record batches. The input is a codec, a number of records, and the records' bytes.

The target adds a valid header, as any producer can. Only ValueError escapes. What can be unpacked is unchanged by
compaction, and is read the same way by kafka-python.
"""

import struct

import crc32c
from kafka.record.default_records import DefaultRecordBatch
from kafka.record.util import decode_varint

from tenfold.cluster.formats import record_batches as batches
from tenfold.cluster.pieces import run_at_once

INPUT_BYTES_MAX = 4096
FINDINGS = {
    "a timestamp beyond 64 bits": b"\0\0\x1e\0\xfe" + b"\xff" * 8 + b"\1\0\1\1\0",
    "a varint beyond 64 bits": b"\0\0\x20\0\0" + b"\xfe" * 10 + b"\1\1\1\0",
    "a record longer than its length": b"\0\0\0Y\0\0\0\0\0",
    "bytes after the last record": b"\0\0\x0c\0\0\0\1\1\0rest",
    "a negative number of headers": b"\0\0\x0c\0\0\0\1\1\3",
    "a header without a name": b"\0\0\x10\0\0\0\1\1\2\1\1",
}
TIME_MS = 1_700_000_000_000
DICTIONARY = [b"\0", b"\1", b"\xff" * 9 + b"\1", b"\xfe\xff\xff\xff\x0f", b"\x80", batches.XERIAL, b"\x28\xb5\x2f\xfd"]


def seeds():
    records = [
        (TIME_MS, b"key", b"value" * 30, [("name", b"x"), ("é", None)]),
        (TIME_MS + 300, None, None, ()),
        (TIME_MS - 5, b"", b"", ()),
    ]
    bodies = {codec: batches.pack(records, codec=codec)[batches.HEADER.size :] for codec in range(batches.ZSTD + 1)}
    snappy = bodies[batches.SNAPPY]
    xerial = batches.XERIAL + struct.pack(">iii", 1, 1, len(snappy)) + snappy
    return [bytes([codec, len(records) - 1]) + body for codec, body in (*bodies.items(), (batches.SNAPPY, xerial))]


def build_batch(codec, count, body):
    checksummed = struct.pack(">hiqqqhii", codec, count - 1, TIME_MS, TIME_MS, -1, -1, -1, count) + body
    return struct.pack(">qiibI", 0, len(checksummed) + 9, -1, batches.MAGIC, crc32c.crc32c(checksummed)) + checksummed


def has_high_attribute_bit(body):
    """Return whether kafka-python would misread a record: it takes the byte of attributes for a varint."""
    position = 0
    while position < len(body):
        size, position = decode_varint(body, position)
        if body[position] & 0x80:
            return True
        position += size
    return False


def check(data):
    assert not batches.is_valid_batch(data) or list(batches.split(data)) == [data]
    if len(data) < 2:
        return
    codec = data[0] & batches.CODEC_MASK
    count = data[1] + 1
    batch = build_batch(codec, count, data[2:])
    assert batches.is_valid_batch(batch)
    try:
        records = batches.unpack(batch)
    except ValueError:
        return
    assert len(records) == count
    assert batches.unpack(run_at_once(batches.compact_batch(batch, lambda record: True))) == records
    later = [(record.offset, record.time_ms) for record in records if record.time_ms > TIME_MS and record.offset >= 0]
    assert batches.offset_at(batch, TIME_MS + 1) == (later[0] if later else None)
    if codec == batches.UNCOMPRESSED and not has_high_attribute_bit(data[2:]):
        expected = [(row.offset, row.timestamp, row.key, row.value, row.headers) for row in DefaultRecordBatch(batch)]
        assert [(row.offset, row.time_ms, row.key, row.value, list(row.headers)) for row in records] == expected
