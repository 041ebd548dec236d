"""Changing the settings of an index, blocking it and closing it."""

import pytest

from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, search


@pytest.fixture
async def world(tmp_path):
    world = ElasticWorld(tmp_path)
    analysis = {
        "filter": {"cut": {"type": "truncate"}},
        "analyzer": {"short": {"tokenizer": "standard", "filter": ["cut"]}},
    }
    mappings = {"properties": {"text": {"type": "text", "analyzer": "short"}}}
    await world("PUT", "/lines", {"settings": {"analysis": analysis}, "mappings": mappings})
    await world("PUT", "/lines/_doc/1", {"text": "sofa"}, refresh="true")
    return world


async def status_of(world, *request):
    status, _ = await world(*request)
    return status


async def test_the_result_window_can_be_raised_and_reset(world):
    for window, size, expected in (
        (20_000, 20_000, 200),
        (20_000, 20_001, 400),
        (10**9, 100_001, 400),
        (None, 10_001, 400),
    ):
        assert await status_of(world, "PUT", "/lines/_settings", {"max_result_window": window}) == 200
        assert await status_of(world, "POST", "/lines/_search", {"size": size}) == expected


async def test_the_limit_of_fields_can_be_raised(world):
    wide = {f"f{number}": number for number in range(1001)}
    assert await status_of(world, "PUT", "/lines/_doc/2", wide) == 400
    await world("PUT", "/lines/_settings", {"index.mapping.total_fields.limit": 2000})
    await world("PUT", "/lines/_doc/2", wide, refresh="true")
    assert (await search(world, query={"term": {"f1000": 1000}}))["hits"]["total"]["value"] == 1


@pytest.mark.parametrize(
    ("block", "mapping_status"), [("write", 200), ("read_only", 403), ("read_only_allow_delete", 403)]
)
async def test_a_block_refuses_writes_until_it_is_lifted(world, block, mapping_status):
    await world("PUT", "/lines/_settings", {"index": {"blocks": {block: True}}})
    assert await status_of(world, "DELETE", "/lines/_doc/1") == 403
    assert await status_of(world, "PUT", "/lines/_mapping", {"properties": {"n": {"type": "long"}}}) == mapping_status
    assert await status_of(world, "GET", "/lines/_doc/1") == 200
    await world("PUT", "/lines/_settings", {f"index.blocks.{block}": None})
    assert await status_of(world, "DELETE", "/lines/_doc/1") == 200


async def test_tuning_is_returned_and_unknown_settings_are_refused(world):
    await world("PUT", "/lines/_settings", {"translog": {"durability": "async"}, "codec": "best_compression"})
    _, response = await world("GET", "/lines/_settings/index.translog.dur*")
    assert response == {"lines": {"settings": {"index": {"translog": {"durability": "async"}}}}}
    status, response = await world("PUT", "/lines/_settings", {"blocks.read": True})
    assert status == 400 and "[blocks.read]" in response["error"]["reason"]


async def test_a_closed_index_refuses_requests_and_takes_new_analyzers(world):
    synonyms = {"type": "synonym", "synonyms": ["couch, sofa"]}
    added = {
        "analysis": {"filter": {"same": synonyms}, "analyzer": {"wide": {"tokenizer": "standard", "filter": ["same"]}}}
    }
    assert await status_of(world, "PUT", "/lines/_settings", added) == 400
    await world("POST", "/lines/_close")
    for request in ("GET", "/lines/_doc/1"), ("PUT", "/lines/_doc/2", {}), ("POST", "/lines/_search"):
        _, response = await world(*request)
        assert response["error"]["type"] == "index_closed_exception"
    assert (await search(world, "li*"))["hits"]["hits"] == []
    _, resolved = await world("GET", "/_resolve/index/lines")
    assert resolved["indices"] == [{"name": "lines", "attributes": ["closed"]}]
    assert await status_of(world, "PUT", "/lines/_settings", {"analysis.filter.cut.length": 2}) == 400
    assert await status_of(world, "PUT", "/lines/_settings", added) == 200
    await world("POST", "/lines/_open")
    response = await search(world, query={"match": {"text": {"query": "couch", "analyzer": "wide"}}})
    assert response["hits"]["total"]["value"] == 1
