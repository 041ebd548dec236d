"""Tests of the search store and of an index built from its rows: conditional writes, mappings, sorting and paging."""

import json
import os
from contextlib import suppress
from pathlib import Path

import pytest

from tenfold.extensions.search.engine import sorter
from tenfold.extensions.search.engine.analysis import ANALYZERS
from tenfold.extensions.search.engine.definitions import add_fields
from tenfold.extensions.search.engine.errors import ElasticsearchError
from tenfold.extensions.search.engine.shard_index import ShardIndex
from tenfold.extensions.search.engine.shard_search import ShardSearch
from tenfold.extensions.search.engine.store import DocumentRow
from tenfold.proto.gen.search_pb2 import SearchOp, SearchOutcome, SearchQuery
from tests.extensions.search.engine.search_world import SearchStoreWorld


@pytest.fixture
def world(tmp_path):
    return SearchStoreWorld(tmp_path)


def test_a_document_that_was_deleted_and_written_again_is_found_once(world):
    world.put("a", text="old words")
    world.update_index()
    world.put("a", SearchOp.DELETE)  # the next write replaces the tombstone before the index reads it
    assert world.put("a", text="new words").kind == SearchOutcome.CREATED
    world.update_index()
    assert world.ids() == ["a"] and world.ids({"match": {"text": "old"}}) == []
    world.put("a", SearchOp.DELETE)
    world.put("b", text="x")
    world.put("a", text="x")
    world.update_index()
    born = [hit["born"] for hit in world.shard_index.search({"size": 9, "sort": [["_doc", "asc"]]})["hits"]]
    assert len(set(born)) == 2, "a scan needs a distinct `born` for each document"


def test_sequence_numbers_are_not_reused_after_a_purge(world):
    last = world.put("a", text="x").seq
    forget = SearchOp(kind=SearchOp.FORGET, index=world.number)
    assert world.do(forget).kind == SearchOutcome.DELETED
    assert world.put("b", text="y").kind == SearchOutcome.GONE, "a dropped index rejects writes"
    world.leader.reset()
    created = world.do(SearchOp(kind=SearchOp.MAKE, name="j", index=1, source=json.dumps(world.body).encode()))
    assert json.loads(created.source)["number"] & 0xFFFFFFFF > last


def test_an_empty_index_starts_at_the_end_of_the_log(world):
    first = world.put("a", text="x").seq
    last = world.put("b", text="x").seq
    store = world.follower.reader(world.follower_view).stores["search"]
    assert store.first_seq(world.number) == first and store.first_seq(world.number + 1) == last + 1


def test_conditions_are_checked_against_the_current_version(world):
    first = world.put("a", text="x")
    assert world.put("a", kind=SearchOp.CREATE, text="y").kind == SearchOutcome.CONFLICT
    op = SearchOp(index=world.number, mapping=1, id="a", source=b"{}", if_seq=first.seq)
    assert world.do(op).kind == SearchOutcome.UPDATED
    assert world.do(op).kind == SearchOutcome.CONFLICT
    merged = world.put("a", kind=SearchOp.UPDATE, n=1)
    rows = json.loads(world.ask(SearchQuery(index=world.number, ids=["a", "b"])))
    assert rows == [["a", merged.seq, 3, {"n": 1}], None]


@pytest.mark.parametrize(
    ("properties", "expected_reason"),
    [
        ({"n": {"type": "text"}}, "cannot be changed"),
        ({"n": {"properties": {"x": {"type": "long"}}}}, "cannot hold"),
        ({"o": {"properties": {"x": {"type": "long"}}}, "o.x.y": {"type": "long"}}, "cannot hold"),
        ({str(value): {"type": "long"} for value in range(1000)}, "1000"),
    ],
)
def test_a_conflicting_mapping_changes_nothing(world, properties, expected_reason):
    outcome = world.do(SearchOp(kind=SearchOp.MAP, name="i", source=json.dumps(properties).encode()))
    assert outcome.kind == SearchOutcome.CONFLICT and expected_reason in outcome.source.decode()
    ((_, body),) = json.loads(world.ask(SearchQuery(kind=SearchQuery.INDEXES, name="i")))
    assert body == world.body


def test_multi_valued_fields_sort_by_min_or_max_and_count_every_value(world):
    rows = [[3, 1], [2], [], [8, 0, 4], [1], [2, 2], [0, 5]]
    for number, values in enumerate(rows):
        world.put(
            str(number), n=values, flag=[value > 1 for value in values], text=[f"w{value + 1}" for value in values]
        )
    world.update_index()
    for field, convert in (("n", int), ("flag", lambda value: value > 1), ("text.word", int)):
        for order, sign in (("asc", 1), ("desc", -1)):
            ends = [min((sign * convert(value) for value in values), default=99) for values in rows]
            expected = sorted(range(len(rows)), key=ends.__getitem__)
            assert world.pages([[field, order]]) == (expected, 11), (field, order)


def test_any_number_of_documents_is_sorted_by_several_fields(world, monkeypatch):
    monkeypatch.setattr(sorter, "WINDOW", 5)
    rows = [(number * 7 % 3, number % 2, number) for number in range(30)]
    for n, flag, number in rows:
        world.put(str(number), flag=bool(flag), text=f"{number:02}", **({"n": n} if n else {}))
    world.update_index()
    expected = sorted(rows, key=lambda row: (row[0] or 9, -row[1], -row[2]))
    assert world.pages([["n", "asc"], ["flag", "desc"], ["text.word", "desc"]])[0] == [row[2] for row in expected]


def test_paging_continues_past_ties_that_are_ordered_by_score(world):
    for number in range(8):
        world.put(str(number), n=number // 4)
    world.update_index()
    assert world.pages([["n", "asc"], ["_score", "desc"]])[0] == list(range(8))


def test_an_ascending_sort_by_score_is_refused_above_the_window(world, monkeypatch):
    for number in range(6):
        world.put(str(number), n=number)
    world.update_index()
    scored_by_n = {"function_score": {"field_value_factor": {"field": "n"}}}
    monkeypatch.setattr(sorter, "WINDOW", 6)
    assert world.ids(scored_by_n, sort=[["_score", "asc"]], size=2) == ["0", "1"]
    monkeypatch.setattr(sorter, "WINDOW", 5)
    assert world.ids(scored_by_n, sort=[["_score", "desc"]], size=2) == ["5", "4"]
    with pytest.raises(ElasticsearchError, match="covers over 5 documents"):
        world.ids(scored_by_n, sort=[["_score", "asc"]], size=2)


def test_no_query_text_causes_a_panic(world):
    world.put("a", text="x", n=1)
    world.update_index()
    for kind in ("match", "match_phrase", "match_phrase_prefix", "match_bool_prefix"):
        for text in ("", "x", "~", "\0", "word " * 1000):
            assert world.ids({kind: {"text": text}}) in ([], ["a"])


def test_merges_and_large_documents_do_not_delay_searches(world):
    world.put("a", text="x")
    world.update_index()
    merging = set()
    for entry in Path("/proc/self/task").iterdir():
        with suppress(OSError):  # a thread of an earlier index has just exited
            if "merge" in (entry / "comm").read_text():
                merging.add((os.getpriority(0, int(entry.name)), len(os.sched_getaffinity(int(entry.name)))))
    assert (19, max(1, len(os.sched_getaffinity(0)) - 1)) in merging
    rows = [DocumentRow(seq, 0, "b", seq, 1, b"{}" + b" " * size) for seq, size in ((10, 0), (11, 20_000), (20_000, 0))]
    assert [world.shard_index.try_add_inline([entry]) for entry in rows] == [True, False, False]


def test_a_flipped_bit_is_found_at_the_next_start(world):
    world.put("a", text="x")
    world.update_index()
    world.shard_index.stop_idle_writer()
    file = max(world.shard_index.path.glob("*.term"), key=lambda path: path.stat().st_size)
    data = bytearray(file.read_bytes())
    data[len(data) // 3] ^= 1
    file.write_bytes(data)
    world.shard_index = ShardIndex(world.shard_index.path, world.body)
    world.read_seq = 0
    assert world.shard_index.committed_seq == 0, "the index is rebuilt"
    world.update_index()
    assert world.ids({"match": {"text": "x"}}) == ["a"]


def build_index(folder, properties, documents):
    body = add_fields({"version": 1, "refresh_s": 1, "fields": {}, "next": {}, "properties": {}}, properties)
    index = ShardIndex(folder, body)
    index.add(
        [
            DocumentRow(seq, 1, str(seq), seq, 1, json.dumps(document).encode())
            for seq, document in enumerate(documents, 1)
        ]
    )
    index.commit(len(documents))
    return index


def test_every_analyzer_works_and_so_does_every_one_that_an_earlier_release_accepted(tmp_path):
    dropped = ["armenian", "basque", "catalan", "czech", "estonian", "hindi", "irish", "lithuanian"]
    names = [*ANALYZERS, *dropped]
    index = build_index(
        tmp_path, {name: {"type": "text", "analyzer": name} for name in names}, [dict.fromkeys(names, "Kitaplar zebra")]
    )
    for name in names:
        assert index.search({"query": {"match_phrase": {name: "Kitaplar zebra"}}, "size": 0})["total"] == 1, name


def test_a_wide_index_is_not_flushed_after_every_document(tmp_path):
    """Each flush writes every field, so a hundred such documents took 25 seconds."""
    properties = {f"f{number}": {"type": "text", "fields": {"k": {"type": "keyword"}}} for number in range(400)}
    index = build_index(tmp_path, properties, [{f"f{number}": "some words"} for number in range(5)])
    assert index.searcher.num_segments == 1


def test_a_result_does_not_claim_the_position_of_a_commit_during_the_search(world, monkeypatch):
    first_seq = world.put("a", text="x").seq
    world.update_index()
    run = ShardSearch.run

    def commit_and_run(search):
        world.put("b", text="x")
        world.update_index()
        return run(search)

    monkeypatch.setattr(ShardSearch, "run", commit_and_run)
    result = world.shard_index.search({"size": 9})
    assert ([hit["_id"] for hit in result["hits"]], result["at"]) == (["a"], first_seq)
