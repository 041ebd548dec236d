"""The `State` port on RocksDB and in memory, and RocksDB's stalls, corruption and locking."""

import asyncio
import random
from contextlib import closing
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tenfold.cluster.ports import DiskFull, StateDamaged, StorageFailed
from tenfold.node.storage import compaction, rocks_state
from tenfold.node.storage.identity import ForeignFile, Identity
from tenfold.node.storage.rocks_state import IDENTITY_KEY, RocksState, move_damaged_engine
from tests.node.storage.storage_world import flipped

IDENTITY = Identity(bytes(range(16)), "n1")
KEYS = st.binary(min_size=1, max_size=3).map(lambda key: b"k" + key)
BATCHES = st.lists(st.dictionaries(KEYS, st.none() | st.binary(max_size=5), max_size=12), max_size=8)


def pairs(state, start=b"a", end=b"zzz", *, reverse=False):
    return list(state.scan(start, end, reverse=reverse))


@settings(max_examples=40, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(BATCHES, KEYS, KEYS, st.booleans())
def test_state_is_an_ordered_map(engine, batches, start, end, flush):
    engine.delete_range(b"a", b"z")
    model = {}
    for batch in batches:
        assert engine.write(batch)
        model = {key: value for key, value in {**model, **batch}.items() if value is not None}
    if flush:
        asyncio.run(engine.flush())
    expected = sorted((key, value) for key, value in model.items() if start <= key < end)
    assert pairs(engine, start, end) == expected
    assert pairs(engine, start, end, reverse=True) == expected[::-1]
    assert all(engine.get(key) == model.get(key) for key in [start, end, *model])
    frozen = engine.snapshot()
    engine.delete_range(start, end)
    engine.write({b"k": b"new", b"k~~~~": b"new"})
    assert list(frozen.scan(start, end)) == expected
    assert pairs(engine, start, end) == [(key, b"new") for key in (b"k", b"k~~~~") if start <= key < end]
    frozen.close()


async def test_scans_show_the_state_as_of_their_start_and_keep_to_their_bounds(engine):
    """Many at a time, of neighbouring ranges."""
    choose = random.Random(1)
    for _ in range(4):
        engine.write({bytes([97 + choose.randrange(4)]) + choose.randbytes(6): b"old" for _ in range(100)})
    whole = pairs(engine)
    scans = [engine.scan(bytes([97 + n]), bytes([98 + n])) for n in range(4)]
    back = [engine.scan(bytes([97 + n]), bytes([98 + n]), reverse=True) for n in range(4)]
    first = next(scans[0])
    engine.write(dict.fromkeys(key for key, _ in whole))
    await engine.flush()
    assert [first, *(pair for scan in scans for pair in scan)] == whole and len(whole) == 400
    assert [pair for scan in reversed(back) for pair in scan] == whole[::-1]
    assert pairs(engine) == []


def opened(path):
    return RocksState(path / "state", IDENTITY)


def test_stalled_write_returns_false_and_writes_nothing(tmp_path):
    state = opened(tmp_path)
    limits = {"level0_slowdown_writes_trigger": "2", "level0_stop_writes_trigger": "2"}
    state._engine.set_options({"level0_file_num_compaction_trigger": "100", **limits})
    assert state.write({b"k%d" % number: b"x" for number in range(3)})
    state._engine.flush(True)  # the second file of level 0, after the identity's
    assert not state.write({b"new": b"x"}) and state.get(b"new") is None
    state.delete_range(b"k0", b"k2")
    assert state.get(b"k1") == b"x", "put off"
    state._engine.set_options(dict.fromkeys(limits, "30"))
    assert state.write({b"k1": b"after"})
    assert pairs(state) == [(b"k1", b"after"), (b"k2", b"x")], "the delete went first"
    state.close()


def test_state_belongs_to_one_node_and_one_process(tmp_path):
    state = opened(tmp_path)
    with pytest.raises(StorageFailed, match=str(tmp_path)):
        opened(tmp_path)
    state.close()
    for call in (lambda: state.get(b"a"), lambda: state.write({}), lambda: state.delete_range(b"a", b"b")):
        with pytest.raises(StorageFailed, match="closed"):
            call()
    with pytest.raises(ForeignFile, match=str(tmp_path)):
        RocksState(tmp_path / "state", Identity(IDENTITY.cluster_id, "n2"))
    opened(tmp_path).close()


@pytest.mark.parametrize("reverse", [False, True])
def test_scan_raises_on_corruption(tmp_path, reverse):
    """The cursor appears to be at its end, and only its status differs. Each data block of a file is tested."""

    def read():
        state = opened(tmp_path)
        try:
            return pairs(state, reverse=reverse)
        finally:
            state.close()

    state = opened(tmp_path)
    state.write({b"k%05d" % n: random.Random(n).randbytes(40) for n in range(1000)})
    state._engine.flush(True)
    (table,) = [
        live_file["name"] for live_file in state._engine.live_files() if live_file["start_key"].startswith(b"k")
    ]
    state.close()
    path = tmp_path / "state" / table.lstrip("/")
    original = path.read_bytes()
    for at in range(0, len(original) // 2, 4000):
        path.write_bytes(flipped(original, 8 * at + 2))
        with pytest.raises(StorageFailed, match="Corruption"):
            read()
    path.write_bytes(original)
    assert len(read()) == 1000


@pytest.mark.parametrize(
    ("target", "operation"),
    [
        ("rocksdict.Rdict.get", lambda state: state.get(b"k")),
        ("rocksdict.Rdict.write", lambda state: state.write({b"k": b"value"})),
        ("tenfold.node.storage.compaction.estimate_deleted_bytes", lambda state: state.write({b"k": None})),
        ("tenfold.node.storage.scanner.Scanner.note_write", lambda state: state.write({b"k": None})),
    ],
)
def test_after_corruption_every_call_fails(tmp_path, monkeypatch, target, operation):
    with closing(opened(tmp_path)) as state:
        with monkeypatch.context() as patched, pytest.raises(StateDamaged, match="checksum mismatch"):
            patched.setattr(target, Mock(side_effect=Exception("Corruption: block checksum mismatch")))
            operation(state)
        with pytest.raises(StateDamaged, match="checksum mismatch"):
            state.get(b"other")


async def test_a_failed_compaction_stops_the_engine(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_state, "wait_until_due", lambda period_s: asyncio.sleep(0))
    monkeypatch.setattr(compaction.CompactionPolicy, "has_enough_garbage", lambda *_: True)
    monkeypatch.setattr(compaction, "FREE_BYTES_MIN", 0)
    monkeypatch.setattr(compaction, "compact", Mock(side_effect=Exception("IO error")))
    with closing(opened(tmp_path)) as state:
        with pytest.raises(StorageFailed, match="compact: IO error") as failure:
            await state.reclaim_space()
        assert failure.type is StorageFailed, "the node would discard a damaged state"
        with pytest.raises(StorageFailed, match="compact: IO error"):
            state.get(b"k")


def test_a_first_open_on_a_full_disk_can_be_repeated(tmp_path, monkeypatch):
    with monkeypatch.context() as patched, pytest.raises(DiskFull):
        patched.setattr("rocksdict.Rdict.flush", Mock(side_effect=Exception("IO error: No space left on device")))
        opened(tmp_path)
    opened(tmp_path).close()


def test_data_without_an_identity_is_not_adopted(tmp_path):
    with closing(opened(tmp_path)) as state:
        state.write({IDENTITY_KEY: None, b"k": b"value"})
    with pytest.raises(StorageFailed, match="no identity record"):
        opened(tmp_path)


def test_a_damaged_engine_that_cannot_be_moved_stays_in_place(tmp_path):
    (tmp_path / "state").mkdir()
    (tmp_path / "state.damaged").write_text("not a directory")
    with pytest.raises(StorageFailed, match="set aside"):
        move_damaged_engine(tmp_path / "state")
    assert (tmp_path / "state").is_dir()


async def test_a_scrub_notices_that_the_name_of_the_manifest_is_lost(tmp_path):
    with closing(opened(tmp_path)) as state:
        (tmp_path / "state/CURRENT").write_bytes(b"\xff")
        with pytest.raises(StateDamaged, match="CURRENT"):
            await state.scrub(bytes_per_s=1 << 30)
