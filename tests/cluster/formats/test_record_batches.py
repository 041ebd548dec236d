"""Record batches: encoding and decoding round-trip with every codec, and damaged batches are rejected."""

from contextlib import nullcontext
from itertools import product

import cramjam
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tenfold.cluster.formats import record_batches
from tenfold.cluster.formats.record_batches import (
    HEADER,
    LZ4,
    XERIAL,
    check_records,
    compact_batch,
    is_valid_batch,
    offset_at,
    pack,
    read_header,
    split,
    unpack,
)
from tenfold.cluster.pieces import run_at_once

OPTIONAL_BYTES = st.none() | st.binary(max_size=300)
HEADERS = st.lists(st.tuples(st.text(max_size=5), OPTIONAL_BYTES), max_size=2).map(tuple)
RECORDS = st.lists(st.tuples(st.integers(0, 2**45), OPTIONAL_BYTES, OPTIONAL_BYTES, HEADERS), min_size=1, max_size=20)


@settings(max_examples=50)
@given(RECORDS, st.integers(0, 4), st.sets(st.integers(0, 19)))
def test_records_round_trip_and_compaction_keeps_their_offsets(records, codec, retained_positions):
    batch = b"\0\0\0\0\0\0\0\7" + pack(records, codec=codec)[8:]  # with the base offset 7
    assert is_valid_batch(batch)
    decoded = unpack(batch)
    assert [record[2:] for record in decoded] == [(offset, *fields) for offset, fields in enumerate(records, 7)]
    assert [*split(batch + batch)] == [batch, batch]
    check_search_by_time(batch)

    def is_retained(record):
        return record.offset - 7 in retained_positions

    compacted = run_at_once(compact_batch(batch, is_retained))
    assert [*filter(is_retained, decoded)] == (unpack(compacted) if compacted else [])
    if compacted:
        check_search_by_time(compacted)
        changing_fields = dict.fromkeys(("length", "crc", "max_time_ms", "record_count"), 0)
        assert read_header(compacted)._replace(**changing_fields) == read_header(batch)._replace(**changing_fields)


def check_search_by_time(batch):
    records = unpack(batch)
    newest_ms = max(record.time_ms for record in records)
    assert read_header(batch).max_time_ms == newest_ms
    for time_ms in 0, newest_ms, newest_ms + 1:
        first = next(((record.offset, record.time_ms) for record in records if record.time_ms >= time_ms), None)
        assert offset_at(batch, time_ms) == first


def test_compaction_writes_lz4_blocks_that_java_clients_can_read():
    batch = run_at_once(
        compact_batch(pack([(5, b"key", bytes(100_000), ())] * 3, codec=LZ4), lambda record: record.offset)
    )
    frame_flags = batch[HEADER.size + 4]  # after the magic number
    assert frame_flags & 0x20, "the blocks are independent"


@pytest.mark.parametrize("damage", ["checksum", "frame"])
def test_a_damaged_batch_with_linked_lz4_blocks_is_not_repaired(damage, monkeypatch):
    end = -20 if damage == "frame" else None
    monkeypatch.setattr(record_batches, "_compress", lambda body, _: bytes(cramjam.lz4.compress(body))[:end])
    batch = pack([(5, b"key", bytes(range(100)), ())], codec=LZ4)
    if damage == "checksum":
        batch = batch[:30] + b"\xff" + batch[31:]  # in the base timestamp
    assert record_batches.with_independent_lz4_blocks(batch) == batch


def test_snappy_in_the_block_framing_of_java_clients_is_decoded():
    plain = pack([(5, b"key", b"value", ())] * 9)
    blocks = [
        bytes(cramjam.snappy.compress_raw(block)) for block in (plain[HEADER.size :][:9], plain[HEADER.size :][9:])
    ]
    body = b"".join(len(block).to_bytes(4, "big") + block for block in blocks)
    assert unpack(plain[:22] + b"\2" + plain[23 : HEADER.size] + XERIAL + bytes(8) + body) == unpack(plain)


def test_a_damaged_batch_raises_value_error():
    batch = pack([(5, b"key", b"value", (("a", b"b"),))] * 3)
    for position in range(HEADER.size, len(batch)):
        with pytest.raises(ValueError, match="cannot be decoded"):
            unpack(batch[:position])
        try:
            unpack(batch[:position] + b"\xff" + batch[position + 1 :])
        except ValueError as error:
            assert "cannot be decoded" in str(error)
    with pytest.raises(ValueError, match="compression 7"):
        unpack(batch[:22] + b"\7" + batch[23:])


def test_a_truncated_header_raises_value_error():
    with pytest.raises(ValueError, match="header"):
        unpack(pack([(5, b"key", b"value", ())])[: HEADER.size - 1])


def test_the_quick_check_of_records_agrees_with_the_decoder():
    batch = pack([(1, None, b"a", ()), (200, b"k", bytes(70), ()), (1, b"", b"", ())])
    run_at_once(check_records(batch))
    for position, byte in product(range(HEADER.size, len(batch)), [0, 1, 2, 3, 0x7F, 0x80, 0x81, 0xFF]):
        changed = batch[:position] + bytes([byte]) + batch[position + 1 :]
        try:
            is_readable = [record.offset for record in unpack(changed)] == [0, 1, 2]
        except ValueError:
            is_readable = False
        with nullcontext() if is_readable else pytest.raises(ValueError, match="cannot be decoded"):
            run_at_once(check_records(changed))
