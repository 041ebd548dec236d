"""Encode and decode Kafka record batches (message format 2), and name the partitions that store them.

Nodes store batches as the producer sent them. Only code that needs the records inside a batch decodes it, with this
module. `unpack` returns the original records of any batch that `pack` or a Kafka client has written.

The format is specified at https://kafka.apache.org/documentation/#recordbatch.

`crc32c` and `cramjam` are imported inside functions, because every node imports this module and few use streams.
"""

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import NamedTuple

from tenfold.cluster.errors import SHOWN_NAME_CHARS_MAX, invalid
from tenfold.cluster.pieces import Pieces, run_at_once
from tenfold.proto.gen.stream_pb2 import StreamRecords

HEADER = struct.Struct(">qiibIhiqqqhii")
"""The layout of `BatchHeader`."""
LENGTH_START = 8
"""The position of the `length` field."""
LENGTH_END = 12
"""The position after the `length` field, which counts the bytes from there on."""
CRC_START = 21
"""The position after the `crc` field, which covers the bytes from there on."""
CODEC_POSITION = 22
"""The position of the low byte of `attributes`. Reading only that is cheap enough for every fetched batch."""
MAGIC = 2
"""The version of the message format."""

# The bits of a batch's attributes.
CODEC_MASK = 0x07
LOG_APPEND_TIME = 0x08
TRANSACTIONAL = 0x10
CONTROL = 0x20

# The compression codecs.
UNCOMPRESSED = 0
GZIP = 1
SNAPPY = 2
LZ4 = 3
ZSTD = 4

PIECE_RECORDS = 2000
"""How many records a node decodes without a break."""
RECORDS_MAX = 500_000
"""Limits the time that unpacking a batch takes. Only extreme compression fits this many records into one."""
DECOMPRESSED_BYTES_MAX = 64 * 1024 * 1024
XERIAL = b"\x82SNAPPY\0"
"""The start of Snappy data from Java clients. Two 4-byte versions follow, and then length-prefixed blocks."""
LZ4_FLAGS_POSITION = HEADER.size + 4
"""The position in a batch of the LZ4 frame's FLG byte, which follows the frame's magic number."""
LZ4_INDEPENDENT_BLOCKS = 0x20

NO_PRODUCER = (-1, -1, -1)
"""The producer id, epoch and sequence number of a batch from a producer that is not idempotent."""
NO_TIMESTAMP = -1

TOPIC_NAME = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9._-]{1,249}\Z")
CATALOG_KEY = b"{streams}"
"""The key whose shard stores the catalog of topics."""

_COORDINATOR_SHARD_MASK = 0xFFFF
_MURMUR_SEED = 0x9747B28C
_MURMUR_FACTOR = 0x5BD1E995
_UINT32_MASK = 0xFFFFFFFF
_INT64_MAX = 2**63 - 1
_SHORT_VARINT_MAX = 2**14 - 1

Headers = Sequence[tuple[str, bytes | None]]
RecordFields = tuple[int, bytes | None, bytes | None, Headers]
"""The timestamp, key, value and headers of a record that has no offset yet. A plain tuple is the cheapest to create."""


class Record(NamedTuple):
    """A record of a topic.

    `time_ms` is the producer's timestamp, as Unix time in milliseconds. In a compacted topic, a `value` of None is a
    tombstone that deletes the key.
    """

    topic: str
    partition: int
    offset: int
    time_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers = ()


class BatchHeader(NamedTuple):
    """The fixed-size header of a record batch."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_time_ms: int
    max_time_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK


# -- topics and partitions ---------------------------------------------------------------------------------------------


def validate_topic_name(name: str, field: str = "topic") -> str:
    """Return `name`, or raise InvalidArgument about `field` if Kafka does not allow it as the name of a topic."""
    if not TOPIC_NAME.match(name):
        raise invalid(
            field, f"{name[:SHOWN_NAME_CHARS_MAX]!r}: a name must have 1 to 249 letters, digits, '.', '_' or '-'"
        )
    return name


def partition_name(topic: str, partition: int) -> bytes:
    """Return the name of a partition, such as `clicks-3`. Its hash determines the partition's shard."""
    return b"%s-%d" % (topic.encode(), partition)


def partition_of_key(key: bytes, partitions: int) -> int:
    """Return the partition for a record's key, as Kafka's default partitioner chooses it."""
    return murmur2(key) % partitions


def parse_partition_name(name: bytes) -> tuple[str, int]:
    """Return the topic and the partition number in the result of `partition_name`."""
    topic, _, partition = name.decode().rpartition("-")
    return topic, int(partition)


def coordinator_shard_of(producer_id: int) -> int:
    """Return the shard that stores a producer's transaction. It is encoded in the low 16 bits of the id."""
    return producer_id & _COORDINATOR_SHARD_MASK


@lru_cache(1 << 14)
def murmur2(key: bytes) -> int:
    """Return the 32-bit MurmurHash2 of a key without the sign bit, as Kafka's default partitioner computes it."""
    word_count = len(key) // 4
    state = _MURMUR_SEED ^ len(key)
    for word in struct.unpack_from(f"<{word_count}I", key):
        word = (word * _MURMUR_FACTOR) & _UINT32_MASK
        word = ((word ^ (word >> 24)) * _MURMUR_FACTOR) & _UINT32_MASK
        state = ((state * _MURMUR_FACTOR) & _UINT32_MASK) ^ word
    if tail := key[word_count * 4 :]:
        state = ((state ^ int.from_bytes(tail, "little")) * _MURMUR_FACTOR) & _UINT32_MASK
    state = ((state ^ (state >> 13)) * _MURMUR_FACTOR) & _UINT32_MASK
    return (state ^ (state >> 15)) & 0x7FFFFFFF


# -- encoding ----------------------------------------------------------------------------------------------------------


class BatchBuilder:
    """Builds one batch, record by record. `body` holds the encoded records so far."""

    __slots__ = ("base_time_ms", "body", "count", "max_time_ms")

    def __init__(self) -> None:
        self.body = bytearray()
        self.count = 0
        self.base_time_ms = 0
        self.max_time_ms = 0

    def add(self, time_ms: int, key: bytes | None, value: bytes | None, headers: Headers = ()) -> None:
        """Append a record. `time_ms` is Unix time in milliseconds."""
        if not self.count:
            self.base_time_ms = time_ms
        if time_ms > self.max_time_ms:
            self.max_time_ms = time_ms
        self.body += _encode_record(time_ms - self.base_time_ms, self.count, key, value, headers)
        self.count += 1

    def add_if_fits(self, record: RecordFields, batch_bytes_max: int) -> bool:
        """Append a record and return True, unless it is not the first and the uncompressed batch would be too large."""
        size, max_time_ms = len(self.body), self.max_time_ms
        self.add(*record)
        if self.count == 1 or HEADER.size + len(self.body) <= batch_bytes_max:
            return True
        del self.body[size:]
        self.count -= 1
        self.max_time_ms = max_time_ms
        return False

    def build(
        self, codec: int = UNCOMPRESSED, producer: tuple[int, int, int] = NO_PRODUCER, *, transactional: bool = False
    ) -> bytes:
        """Return the encoded batch.

        `producer` is the producer's id, its epoch, and the number of records that it has sent to the partition before.
        The partition uses them to recognise a retried batch.
        """
        producer_id, producer_epoch, base_sequence = producer
        header = BatchHeader(
            base_offset=0,
            length=0,
            leader_epoch=-1,
            magic=MAGIC,
            crc=0,
            attributes=(codec | TRANSACTIONAL) if transactional else codec,
            last_offset_delta=self.count - 1,
            base_time_ms=self.base_time_ms,
            max_time_ms=self.max_time_ms,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=base_sequence,
            record_count=self.count,
        )
        return _encode_batch(header, _compress(bytes(self.body), codec))


def pack(
    records: Iterable[RecordFields],
    *,
    codec: int = UNCOMPRESSED,
    producer: tuple[int, int, int] = NO_PRODUCER,
    transactional: bool = False,
) -> bytes:
    """Encode one or more records as a batch. The options are those of `BatchBuilder.build`."""
    builder = BatchBuilder()
    for record in records:
        builder.add(*record)
    return builder.build(codec, producer, transactional=transactional)


def txn_marker(time_ms: int, producer_id: int, epoch: int, *, commits: bool) -> bytes:
    """Return the control batch that ends a transaction in a partition. The key of its one record holds the outcome."""
    builder = BatchBuilder()
    # The key is a version and the type (0 aborts, 1 commits). The value is a version and the coordinator's epoch.
    builder.add(time_ms, key=struct.pack(">hh", 0, commits), value=bytes(6))
    header = read_header(builder.build(producer=(producer_id, epoch, -1)))  # a marker has no sequence number
    return _encode_batch(header._replace(attributes=TRANSACTIONAL | CONTROL), bytes(builder.body))


def with_append_time(batch: bytes, time_ms: int) -> bytes:
    """Return a batch whose records all have the broker's timestamp. Only its header changes (KIP-32)."""
    header = read_header(batch)
    header = header._replace(attributes=header.attributes | LOG_APPEND_TIME, base_time_ms=time_ms, max_time_ms=time_ms)
    return _encode_batch(header, batch[HEADER.size :])


def with_max_time(batch: bytes, time_ms: int) -> bytes:
    """Return a batch whose header has this highest timestamp."""
    return _encode_batch(read_header(batch)._replace(max_time_ms=time_ms), batch[HEADER.size :])


def compact_batch(batch: bytes, keep: Callable[[Record], bool]) -> Pieces[bytes]:
    """Build a batch with only the records that `keep` accepts, at their original offsets, or b"" if none is left.

    Raises ValueError if the batch cannot be unpacked.
    """
    header = read_header(batch)
    body = bytearray()

    def copy_if_kept(record: Record) -> int | None:
        if not keep(record):
            return None
        time_delta_ms = record.time_ms - header.base_time_ms
        offset_delta = record.offset - header.base_offset
        body.extend(_encode_record(time_delta_ms, offset_delta, record.key, record.value, record.headers))
        return record.time_ms

    times_ms = yield from select_from_records(batch, copy_if_kept)
    if not times_ms:
        return b""
    # Searches by time rely on the highest timestamp, so it must be that of a remaining record.
    header = header._replace(max_time_ms=max(times_ms), record_count=len(times_ms))
    return _encode_batch(header, _compress(bytes(body), header.codec))


def with_independent_lz4_blocks(batch: bytes) -> bytes:
    """Return a batch in a form that Kafka's Java client reads. Only one with linked LZ4 blocks changes.

    The compaction of 0.4.0 stored such batches. A damaged one stays as it is, since a new checksum would hide that.
    """
    is_lz4 = len(batch) > LZ4_FLAGS_POSITION and batch[CODEC_POSITION] & CODEC_MASK == LZ4
    if not is_lz4 or batch[LZ4_FLAGS_POSITION] & LZ4_INDEPENDENT_BLOCKS or not has_valid_checksum(batch):
        return batch
    import cramjam

    try:
        body = _decompress(batch[HEADER.size :], LZ4)
    except cramjam.DecompressionError, ValueError:
        return batch
    return _encode_batch(read_header(batch), _compress(body, LZ4))


def _encode_batch(header: BatchHeader, body: bytes) -> bytes:
    """Join a header and the (compressed) records, and fill in the header's length and checksum."""
    import crc32c

    checksummed = HEADER.pack(*header)[CRC_START:] + body
    length = CRC_START - LENGTH_END + len(checksummed)
    prefix = struct.pack(">qiibI", header.base_offset, length, header.leader_epoch, MAGIC, crc32c.crc32c(checksummed))
    return prefix + checksummed


def _encode_record(
    time_delta_ms: int, offset_delta: int, key: bytes | None, value: bytes | None, headers: Headers
) -> bytes:
    """Encode one record. This runs for every produced record, so `_encode_bytes` is inlined for the key and value."""
    # The byte 0 is the varint 0, for no headers and no attributes. The byte 1 is the varint -1, the length of None.
    varint = _encode_varint
    header_field = _encode_headers(headers) if headers else b"\0"
    key_field = b"\1" if key is None else varint(len(key)) + key
    value_length = b"\1" if value is None else varint(len(value))
    body = b"".join(
        (b"\0", varint(time_delta_ms), varint(offset_delta), key_field, value_length, value or b"", header_field)
    )
    return varint(len(body)) + body


def _encode_headers(headers: Headers) -> bytes:
    """Encode a record's headers: their number, then each name and value with its length."""
    pairs = [_encode_bytes(name.encode()) + _encode_bytes(value) for name, value in headers]
    return _encode_varint(len(pairs)) + b"".join(pairs)


def _encode_bytes(data: bytes | None) -> bytes:
    """Prefix `data` with its length. None has the length -1, whose varint is the byte 1."""
    return b"\1" if data is None else _encode_varint(len(data)) + data


@lru_cache(1 << 14)
def _encode_varint(number: int) -> bytes:
    """Encode a signed integer as a zigzag varint, as in Protocol Buffers."""
    remaining = (number << 1) ^ (number >> 63)
    encoded = bytearray()
    while remaining > 0x7F:
        encoded.append((remaining & 0x7F) | 0x80)
        remaining >>= 7
    encoded.append(remaining)
    return bytes(encoded)


def _compress(body: bytes, codec: int) -> bytes:
    """Compress the encoded records of a batch with `codec`."""
    if codec == UNCOMPRESSED:
        return body
    import cramjam

    def compress_lz4(data: bytes) -> cramjam.Buffer:
        compressor = cramjam.lz4.Compressor(block_linked=False)  # Kafka's Java code cannot read linked blocks.
        compressor.compress(data)
        return compressor.finish()

    compressors: dict[int, Callable[[bytes], cramjam.Buffer]] = {
        GZIP: cramjam.gzip.compress,
        SNAPPY: cramjam.snappy.compress_raw,
        LZ4: compress_lz4,
        ZSTD: cramjam.zstd.compress,
    }
    return bytes(compressors[codec](body))


# -- decoding ----------------------------------------------------------------------------------------------------------


def read_header(batch: bytes) -> BatchHeader:
    """Decode the header at the start of a batch. Raises ValueError if `batch` is shorter than a header."""
    try:
        return BatchHeader._make(HEADER.unpack_from(batch))
    except struct.error:
        raise ValueError(f"a batch of {len(batch)} bytes is shorter than its header") from None


def is_valid_batch(data: bytes | None, *, control: bool = False) -> bool:
    """Return whether `data` is exactly one batch of format 2, as a producer sends it, with a correct checksum.

    Its header must count at least one record and no gaps between offsets, so the result of `compact_batch` may be
    invalid. It must be a control batch (a transaction marker) if `control` is true, and must not be one otherwise. The
    records themselves are not decoded.
    """
    if data is None or len(data) < HEADER.size:
        return False
    header = read_header(data)
    return (
        header.length == len(data) - LENGTH_END
        and header.magic == MAGIC
        and header.record_count > 0
        and header.last_offset_delta == header.record_count - 1
        and bool(header.attributes & CONTROL) == control
        and has_valid_checksum(data)
    )


def check_records(batch: bytes) -> Pieces[StreamRecords]:
    """Summarise the records of a produced batch. Raises ValueError unless they decode and have consecutive offsets."""
    header = read_header(batch)
    if header.record_count > RECORDS_MAX:
        raise ValueError(f"the batch has {header.record_count} records, at most {RECORDS_MAX}")
    if header.codec == UNCOMPRESSED and (summary := _summarise_plain_records(batch, header)) is not None:
        return summary
    times_ms = set()
    lacks_key = False
    with _reading(batch, "", 0) as records:
        for offset, record in enumerate(records, header.base_offset):
            if record.offset != offset:
                raise ValueError(f"record {offset} has the offset {record.offset}")
            times_ms.add(record.time_ms)
            if record.key is None:
                lacks_key = True
            if (offset + 1) % PIECE_RECORDS == 0:
                yield
    return summarise(times_ms, lacks_key=lacks_key)


def summarise(times_ms: Set[int], *, lacks_key: bool) -> StreamRecords:
    """Return the summary of records with these timestamps."""
    present = times_ms - {NO_TIMESTAMP} or {NO_TIMESTAMP}
    return StreamRecords(lacks_key=lacks_key, earliest_ms=min(present), latest_ms=max(present))


def _summarise_plain_records(batch: bytes, header: BatchHeader) -> StreamRecords | None:
    """Return None unless all records are well formed, have no headers, and have only varints of one or two bytes.

    This is the usual case of `check_records`. It runs for every produced record, so it decodes varints inline, and
    keeps them in zigzag form: 1 stands for None, and any other odd number is negative.
    """
    if 2 * header.record_count > _SHORT_VARINT_MAX:
        return None
    position = HEADER.size
    time_deltas = set()
    lacks_key = False
    try:
        for expected_delta in range(0, 2 * header.record_count, 2):
            size = batch[position]
            if size > 0x7F:
                position += 1
                size += (batch[position] - 1) << 7
            end = position + 1 + (size >> 1)
            position += 3  # past the size, the attributes and the first byte of the time
            time_delta = batch[position - 1]
            if time_delta > 0x7F:
                if batch[position] > 0x7F:
                    return None
                time_delta += (batch[position] - 1) << 7
                position += 1
            time_deltas.add(time_delta)
            delta = batch[position]
            if delta > 0x7F:
                position += 1
                delta += (batch[position] - 1) << 7
            key_size = batch[position + 1]
            position += 2 + (key_size >> 1)
            value_size = batch[position]
            if value_size > 0x7F:
                position += 1
                value_size += (batch[position] - 1) << 7
            position += 2 + (value_size >> 1)
            if position != end or delta != expected_delta or batch[end - 1] or key_size > 0x7F:
                return None
            if size > _SHORT_VARINT_MAX or size & 1 or value_size & 1:
                return None
            if key_size & 1:
                if key_size != 1:
                    return None
                lacks_key = True
    except IndexError:
        return None
    if position != len(batch) or abs(header.base_time_ms) >= _INT64_MAX - _SHORT_VARINT_MAX:
        return None
    times_ms = {header.base_time_ms + ((delta >> 1) ^ -(delta & 1)) for delta in time_deltas}
    return summarise(times_ms, lacks_key=lacks_key)


def has_valid_checksum(batch: bytes) -> bool:
    """Return whether a batch matches its checksum. Raises ValueError if it is shorter than a header."""
    import crc32c

    return read_header(batch).crc == crc32c.crc32c(memoryview(batch)[CRC_START:])


def split(data: bytes) -> Iterator[bytes]:
    """Yield the batches of a concatenation of batches. Nothing is validated, so the last one may be incomplete."""
    position = 0
    while position < len(data):
        size = LENGTH_END + int.from_bytes(data[position + LENGTH_START : position + LENGTH_END], "big")
        yield data[position : position + size]
        position += size


def unpack(batch: bytes, topic: str = "", partition: int = 0) -> list[Record]:
    """Return the records of a batch, labelled with `topic` and `partition`.

    Raises ValueError if the batch is malformed or its codec is unknown. The checksum is left to `is_valid_batch`.
    """
    with _reading(batch, topic, partition) as records:
        return list(records)


def select_from_records[Result](batch: bytes, select: Callable[[Record], Result | None]) -> Pieces[list[Result]]:
    """Call `select` with each record, and collect its results other than None. Raises as `unpack` does."""
    selected = []
    with _reading(batch, "", 0) as records:
        for count, record in enumerate(records, start=1):
            if (value := select(record)) is not None:
                selected.append(value)
            if count % PIECE_RECORDS == 0:
                yield
    return selected


@contextmanager
def _reading(batch: bytes, topic: str, partition: int) -> Iterator[Iterator[Record]]:
    """Provide an iterator over the records of a batch, and turn every failure to decode them into ValueError."""
    import cramjam

    header = read_header(batch)
    try:
        records = _decode_records(_decompress(batch[HEADER.size :], header.codec), header, topic, partition)
        if header.attributes & LOG_APPEND_TIME:
            records = (record._replace(time_ms=header.max_time_ms) for record in records)
        yield records
    except (cramjam.DecompressionError, IndexError, ValueError) as error:
        raise ValueError(f"the batch at {header.base_offset} cannot be decoded: {error}") from None


def offset_at(batch: bytes, time_ms: int, start: int = 0) -> tuple[int, int] | None:
    """Return the result of `find_offset_at`, without a break."""
    return run_at_once(find_offset_at(batch, time_ms, start))


def find_offset_at(batch: bytes, time_ms: int, start: int) -> Pieces[tuple[int, int] | None]:
    """Return the offset and timestamp of the first record at or after `time_ms`, or None if there is none.

    Records before the offset `start` count as deleted. Raises ValueError if the batch cannot be unpacked.
    """
    if not batch:
        return None
    header = read_header(batch)
    is_uncompacted = header.record_count > header.last_offset_delta
    has_first_record = is_uncompacted and header.base_offset >= start  # then the header describes that record
    if has_first_record and header.base_time_ms >= time_ms:
        return header.base_offset, header.base_time_ms
    with _reading(batch, "", 0) as records:
        for count, record in enumerate(records, start=1):
            if record.time_ms >= time_ms and record.offset >= start:
                return record.offset, record.time_ms
            if count % PIECE_RECORDS == 0:
                yield
    return None


def max_time_ms(batch: bytes, start: int = 0) -> Pieces[int]:
    """Return the highest timestamp among the records from the offset `start` on, or -1 if there are none.

    For a batch that cannot be unpacked it returns the timestamp in the header.
    """
    header = read_header(batch)
    if header.base_offset < start:
        with suppress(ValueError):
            times_ms = select_from_records(batch, lambda record: record.time_ms if record.offset >= start else None)
            return max((yield from times_ms), default=-1)
    return header.max_time_ms


def _decode_records(body: bytes, header: BatchHeader, topic: str, partition: int) -> Iterator[Record]:
    """Yield the records of a decompressed batch. Raises IndexError if it ends early, and ValueError if malformed.

    The loop runs for every consumed record, so it uses only locals and inlines the decoding of keys and values.
    """
    base_offset = header.base_offset
    base_time_ms = header.base_time_ms
    body_size = len(body)
    varint = _decode_varint
    new_tuple = tuple.__new__  # takes a third of the time of Record(...)
    position = 0
    for _ in range(header.record_count):
        record_size, position = varint(body, position)
        end = position + record_size
        time_delta_ms, position = varint(body, position + 1)  # skips the unused attributes byte
        offset_delta, position = varint(body, position)
        key_size, position = varint(body, position)
        key = None if key_size < 0 else body[position : (position := position + key_size)]
        value_size, position = varint(body, position)
        value = None if value_size < 0 else body[position : (position := position + value_size)]
        has_headers = body[position] != 0  # their number, as a varint
        headers, position = _decode_headers(body, position) if has_headers else ((), position + 1)
        time_ms = base_time_ms + time_delta_ms
        if position != end or not -_INT64_MAX <= time_ms <= _INT64_MAX:
            raise ValueError("a record has the wrong length, or an impossible timestamp")
        yield new_tuple(Record, (topic, partition, base_offset + offset_delta, time_ms, key, value, headers))
    if position != body_size:
        raise ValueError("bytes follow the last record")


def _decode_headers(body: bytes, position: int) -> tuple[Headers, int]:
    """Return the record headers that start at `position`, and the position after them."""
    count, position = _decode_varint(body, position)
    headers = []
    for _ in range(count):
        name, position = _decode_bytes(body, position)
        value, position = _decode_bytes(body, position)
        if name is None:
            raise ValueError("a record header has no name")
        headers.append((name.decode(), value))
    if count < 0:
        raise ValueError("a record has a negative number of headers")
    return tuple(headers), position


def _decode_bytes(body: bytes, position: int) -> tuple[bytes | None, int]:
    """Return the length-prefixed bytes at `position`, and the position after them."""
    size, position = _decode_varint(body, position)
    if size < 0:
        return None, position
    return body[position : position + size], position + size


def _decode_varint(body: bytes, position: int) -> tuple[int, int]:
    """Return the zigzag varint at `position`, and the position after it."""
    byte = body[position]
    if byte < 0x80:  # the high bit is set on all bytes but the last
        return (byte >> 1) ^ -(byte & 1), position + 1  # zigzag: 0, 1, 2, 3 stand for 0, -1, 1, -2
    unsigned = byte & 0x7F
    shift = 7
    while True:
        position += 1
        byte = body[position]
        unsigned |= (byte & 0x7F) << shift
        if shift > 63 or unsigned >> 64:
            raise ValueError("a varint has more than 64 bits")
        if byte < 0x80:
            return (unsigned >> 1) ^ -(unsigned & 1), position + 1
        shift += 7


def _decompress(data: bytes, codec: int) -> bytes:
    """Decompress the records of a batch, up to DECOMPRESSED_BYTES_MAX. Raises ValueError for an unknown codec."""
    if codec == UNCOMPRESSED:
        return data
    import cramjam

    if codec > ZSTD:
        raise ValueError(f"compression {codec} is not known")
    if codec == SNAPPY and data.startswith(XERIAL):
        return _decompress_xerial(data)
    decompressors = {
        GZIP: cramjam.gzip.decompress,
        SNAPPY: cramjam.snappy.decompress_raw,
        LZ4: cramjam.lz4.decompress,
        ZSTD: cramjam.zstd.decompress,
    }
    return bytes(decompressors[codec](data, max_output_size=DECOMPRESSED_BYTES_MAX))


def _decompress_xerial(data: bytes) -> bytes:
    """Decompress Snappy data in the block framing of Java clients."""
    import cramjam

    output = bytearray()
    position = len(XERIAL) + 8  # skips the two versions
    while position < len(data):
        start = position + 4  # after the block's length
        end = start + int.from_bytes(data[position:start], "big")
        bytes_left = DECOMPRESSED_BYTES_MAX - len(output)
        output += bytes(cramjam.snappy.decompress_raw(data[start:end], max_output_size=bytes_left))
        position = end
    return bytes(output)
