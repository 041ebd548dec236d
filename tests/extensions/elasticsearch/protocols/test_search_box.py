"""What a search box needs: `copy_to`, `simple_query_string` and highlights that are safe in HTML."""

import pytest

from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, search


@pytest.fixture
async def world(tmp_path):
    world = ElasticWorld(tmp_path)
    copied = {"type": "text", "copy_to": "all"}
    fields = {"kind": copied, "name": copied, "all": {"type": "text", "fields": {"raw": {"type": "keyword"}}}}
    await world("PUT", "/lines", {"mappings": {"properties": fields}})
    for key, kind, name in ("a", "fox", "quick brown"), ("b", "dog", "lazy brown"), ("c", "cat", "quick"):
        await world("PUT", f"/lines/_doc/{key}", {"kind": kind, "name": name}, refresh="true")
    return world


async def test_simple_queries_apply_operators_from_the_left_and_skip_bad_syntax(world):
    for text, expected in {
        "fox dog": "ab",
        "quick + brown": "a",
        "fox | dog + lazy": "b",
        "fox | (dog + lazy)": "ab",
        "quick + -fox": "c",
        "dog -brown": "bc",
        '"brown quick"': "",
        '"brown quick"~2': "a",
        "LAZ*": "b",
        "quack~1": "ac",
        ') + "fox (': "a",
        "*": "abc",
        "": "",
    }.items():
        response = await search(world, query={"simple_query_string": {"query": text, "fields": ["all"]}})
        assert "".join(sorted(hit["_id"] for hit in response["hits"]["hits"])) == expected, text


async def test_copied_values_can_be_sorted_and_need_a_mapped_target(world):
    hits = (await search(world, sort=["all.raw"]))["hits"]["hits"]
    assert [hit["sort"] for hit in hits] == [["cat"], ["dog"], ["fox"]]
    status, response = await world("PUT", "/lines/_mapping", {"properties": {"x": {"type": "text", "copy_to": "y"}}})
    assert status == 400 and "[copy_to]" in response["error"]["reason"]


async def test_the_html_encoder_escapes_the_text_but_not_the_tags(world):
    await world("PUT", "/lines/_doc/d", {"name": "<b>owl</b> & co"})
    await world("POST", "/lines/_flush")
    response = await search(
        world, query={"match": {"name": "owl"}}, highlight={"encoder": "html", "fields": {"name": {}}}
    )
    assert response["hits"]["hits"][0]["highlight"] == {"name": ["&lt;b&gt;<em>owl</em>&lt;&#x2F;b&gt; &amp; co"]}
