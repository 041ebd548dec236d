"""Elasticsearch's guide, "Optimistic concurrency control": `_seq_no` and `_primary_term` identify one change."""

from tenfold.node.engines.database.counters import advance_counters
from tenfold.node.engines.two_phase_commit.participant import Participant
from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, search


def restore(original, folder, floor):
    world = ElasticWorld(folder)
    for shard, source in zip(world.shard_worlds, original.shard_worlds, strict=True):
        shard.leader_view.update(source.leader_view)
        advance_counters(shard.leader_view, Participant, floor, shard_ms=0, clock_ms=floor)
        shard.follower_view.update(shard.leader_view)
    return world


def condition(document):
    return {"if_seq_no": str(document["_seq_no"]), "if_primary_term": str(document["_primary_term"])}


async def test_a_condition_of_another_restore_does_not_match_the_same_sequence_number(tmp_path):
    original = ElasticWorld(tmp_path / "original")
    assert (await original("PUT", "/old/_doc/a", {"n": 0}))[1]["_primary_term"] == 1
    first = restore(original, tmp_path / "first", 10**12)
    second = restore(original, tmp_path / "second", 10**12 + 1024)
    for index in "old", "new":
        await first("PUT", f"/{index}/_doc/a", {"n": 1})  # This overtakes the second restore.
        _, lost = await first("PUT", f"/{index}/_doc/a", {"n": 2})
        _, current = await second("PUT", f"/{index}/_doc/a", {"n": 3}, refresh="true")
        repeated = condition(lost) | {"if_seq_no": str(current["_seq_no"])}
        assert index == "new" or repeated == condition(lost)
        assert (await second("PUT", f"/{index}/_doc/a", {"n": 4}, **repeated))[0] == 409

        _, document = await second("GET", f"/{index}/_doc/a")
        top = {"top": {"top_hits": {"seq_no_primary_term": True}}}
        found = await search(second, index, seq_no_primary_term=True, aggs=top)
        for hit in document, *found["hits"]["hits"], *found["aggregations"]["top"]["hits"]["hits"]:
            assert condition(hit) == condition(current)
        assert (await second("PUT", f"/{index}/_doc/a", {"n": 4}, **condition(current)))[0] == 200
