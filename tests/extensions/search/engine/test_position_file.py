"""An index whose position or metadata is damaged never claims changes that it does not show."""

import shutil

import pytest

from tenfold.extensions.search.engine.shard_index import ShardIndex
from tenfold.extensions.search.engine.store import DocumentRow
from tests.extensions.search.engine.search_world import SearchStoreWorld


@pytest.mark.long
def test_a_damaged_position_or_metadata_file_skips_no_change(tmp_path):
    world = SearchStoreWorld(tmp_path)
    index = world.shard_index
    rows = [DocumentRow(seq, world.number, name, seq, 1, b"{}") for seq, name in enumerate("abc", 1)]
    rows.append(DocumentRow(4, world.number, "a", 1, 2, None))
    index.add(rows[:3])
    index.commit(3)
    older_meta = (index.path / "meta.json").read_bytes()
    index.add(rows)
    index.commit(4)
    index.stop_idle_writer()
    assert ShardIndex(index.path, world.body).committed_seq == 4
    rows.append(DocumentRow(5, world.number, "d", 5, 1, b"{}"))
    meta, position = ((index.path / name).read_bytes() for name in ("meta.json", "at"))
    damages = [
        ("at", b"5" + position[1:]),
        ("meta.json", older_meta),
        ("meta.json", meta.replace(b'"deletes"', b'"eeletes"')),
        ("meta.json", meta.replace(b'"max_doc": 3', b'"max_doc": 2')),
    ]
    results = []
    for number, (name, content) in enumerate(damages):
        copy = shutil.copytree(index.path, tmp_path / f"copy{number}")
        (copy / name).write_bytes(content)
        reopened = ShardIndex(copy, world.body)
        reopened.add(rows)
        reopened.commit(5)
        results.append(sorted(hit["_id"] for hit in reopened.search({"size": 9})["hits"]))
    assert results == [["b", "c", "d"]] * len(damages)


@pytest.mark.long
def test_an_older_list_of_deletions_brings_no_document_back(tmp_path):
    world = SearchStoreWorld(tmp_path)
    index = world.shard_index
    rows = [DocumentRow(seq, world.number, name, seq, 1, b"{}") for seq, name in enumerate("abc", 1)]
    rows += [DocumentRow(4, world.number, "a", 1, 2, None), DocumentRow(5, world.number, "b", 2, 2, None)]
    index.add(rows[:4])
    index.commit(4)
    older = next(index.path.glob("*.del")).read_bytes()
    index.add(rows)
    index.commit(5)
    index.stop_idle_writer()
    for path in index.path.glob("*.del"):
        path.write_bytes(older)
    reopened = ShardIndex(index.path, world.body)
    reopened.add(rows)
    reopened.commit(5)
    assert [hit["_id"] for hit in reopened.search({"size": 9})["hits"]] == ["c"]
