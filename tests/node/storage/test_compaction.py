"""After deletes, scans skip the emptied ranges and the space comes back."""

import asyncio
import random
from unittest.mock import Mock

import pytest

from tenfold.node.storage import compaction, key_gaps, rocks_state, scanner
from tenfold.node.storage.compaction import MIB, CompactionPolicy
from tenfold.node.storage.identity import Identity
from tenfold.node.storage.layout import data_prefix
from tenfold.node.storage.rocks_state import RocksState

IDENTITY = Identity(bytes(16), "n1")
PREFIX = data_prefix(1, 0) + b"kv/"


@pytest.fixture
def state(tmp_path):
    engine = RocksState(tmp_path / "state", IDENTITY)
    yield engine
    engine.close()


def key(number):
    return PREFIX + b"%05d" % number


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.long
def test_scans_that_skip_gaps_return_what_a_model_returns(state, monkeypatch, seed):
    monkeypatch.setattr(scanner, "GAP_DELETES_MIN", 1 + seed)
    monkeypatch.setattr(key_gaps, "SPLITS_MAX", 3)
    state._scanner._limited_options.set_max_skippable_internal_keys(1 + 4 * seed)
    choices = random.Random(seed)
    model = {}
    scans_with_gaps = 0
    for step in range(400):
        first = choices.randrange(60)
        value = choices.choice([None, None, b"%d" % step])
        batch = {key(number): value for number in range(first, first + choices.randint(1, 8))}
        batch[key(choices.randrange(60))] = choices.choice([None, b"single"])
        start, end = key(choices.randrange(40)), key(choices.randrange(20, 70))
        reverse = choices.random() < 0.5
        expected = sorted((pair for pair in model.items() if start <= pair[0] < end and pair[1]), reverse=reverse)
        scans_with_gaps += bool(state._scanner.gaps.overlapping(start, end))
        if choices.random() < 0.5:
            assert list(state.scan(start, end, reverse=reverse)) == expected
        scan = state.scan(start, end, reverse=reverse)
        assert state.write(batch)  # A scan shows the engine as it was when the scan was created.
        model.update(batch)
        if choices.random() < 0.05:
            state.delete_range(key(first), key(first + 10))
            model.update(dict.fromkeys(map(key, range(first, first + 10))))
        assert list(scan) == expected
    assert scans_with_gaps > 200


@pytest.fixture
def crossings(state, monkeypatch):
    """Counts how often a scan meets many tombstones in a row."""
    cross = Mock(wraps=state._scanner._cross)
    monkeypatch.setattr(state._scanner, "_cross", cross)
    yield cross
    cross.reset_mock()  # A recorded cursor would keep the engine open.


def numbers(state, reverse=False):
    return sorted(int(name.removeprefix(PREFIX)) for name, _ in state.scan(PREFIX, key(9999), reverse=reverse))


@pytest.mark.parametrize("descending", [False, True])
def test_no_scan_steps_over_the_tombstones_of_a_bulk_delete(state, crossings, descending):
    state.write({key(number): b"value" for number in range(2002)})
    for first in sorted(range(1, 2001, 500), reverse=descending):
        state.write(dict.fromkeys(map(key, range(first, first + 500))))
    assert numbers(state) == numbers(state, reverse=True) == [0, 2001]
    assert crossings.call_count == 0


@pytest.mark.parametrize("reverse", [False, True])
def test_only_one_scan_steps_over_the_tombstones_of_scattered_deletes(state, crossings, reverse):
    state.write({key(number): b"value" for number in range(1004)})
    for first in range(2, 22):
        state.write(dict.fromkeys(map(key, range(first, 1002, 20))))
    assert numbers(state, reverse) == [0, 1, 1002, 1003]
    state.write({key(300): b"short-lived", key(600): b"short-lived"})
    assert numbers(state, reverse) == [0, 1, 300, 600, 1002, 1003]
    state.write(dict.fromkeys(map(key, [1, 300, 600, 1002])))
    assert numbers(state, reverse) == [0, 1003]
    assert crossings.call_count == 1


def test_appends_behind_a_gap_add_no_gaps(state):
    state.write({key(number): b"value" for number in range(200)})
    state.write(dict.fromkeys(map(key, range(200))))
    for number in range(200, 220):
        state.write({key(number): b"value"})
    assert len(state._scanner.gaps.gaps) == 1


def directory_mib(directory):
    return sum(path.stat().st_size for path in directory.glob("*.sst")) / MIB


@pytest.mark.parametrize("restart", [False, True])
async def test_the_space_of_deleted_values_comes_back(tmp_path, monkeypatch, restart):
    monkeypatch.setattr(compaction, "QUIET_S", 0.0)
    monkeypatch.setattr(rocks_state, "COMPACTION_CHECK_S", 0.01)
    directory = tmp_path / "state"
    values = {key(number): random.Random(number).randbytes(MIB) for number in range(9)}
    state = RocksState(directory, IDENTITY)
    try:
        state.write(values)
        await state.flush()
        state.write(dict.fromkeys(list(values)[1:]))
        await state.flush()
        if restart:
            state.close()
            state = RocksState(directory, IDENTITY)
        assert directory_mib(directory) > 9
        await asyncio.wait_for(state.reclaim_space(), 60)
        assert directory_mib(directory) < 2
        assert list(state.scan(PREFIX, key(9999))) == [(key(0), values[key(0)])]
    finally:
        state.close()


@pytest.mark.long
async def test_a_nearly_full_disk_is_compacted_once_the_live_rows_fit(state, tmp_path, monkeypatch):
    monkeypatch.setattr(compaction, "QUIET_S", 0.0)
    monkeypatch.setattr(rocks_state, "COMPACTION_CHECK_S", 0.01)
    free_bytes = Mock(return_value=8 * MIB)
    monkeypatch.setattr(compaction, "free_bytes", free_bytes)
    scan = Mock(wraps=state.scan)
    monkeypatch.setattr(state, "scan", scan)
    state.write({key(number): random.Random(number).randbytes(MIB) for number in range(12)})
    await state.flush()
    state.write(dict.fromkeys(map(key, range(6))))
    reclaiming = asyncio.create_task(state.reclaim_space())
    async with asyncio.timeout(60):
        while free_bytes.call_count < 5:
            assert not reclaiming.done(), "the output would not fit"
            await asyncio.sleep(0.01)
        assert scan.call_count <= 3, "one row in each piece, until they exceed the limit, and only once"
        state.write(dict.fromkeys(map(key, range(6, 11))))
        await reclaiming
    assert directory_mib(tmp_path / "state") < 2


@pytest.mark.parametrize(
    ("garbage_mib", "engine_mib", "while_deleting", "afterwards"),
    [(1, 1, False, False), (50, 1000, False, False), (50, 100, False, True), (200, 150, True, True)],
)
def test_a_compaction_waits_until_it_is_worth_rewriting_the_engine(garbage_mib, engine_mib, while_deleting, afterwards):
    policy = CompactionPolicy(garbage_mib * MIB)
    assert policy.has_enough_garbage(100.0, engine_mib * MIB) == while_deleting
    assert policy.has_enough_garbage(100.0 + compaction.QUIET_S, engine_mib * MIB) == afterwards
