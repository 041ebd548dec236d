"""elasticsearch-py: bulk indexing, a phrase query, a fuzzy query and a lookup by id."""

import os

from elasticsearch import Elasticsearch, helpers

LINE_COUNT = 300
TLS = {"ca_certs": os.environ["TENFOLD_CA_FILE"]} if "TENFOLD_CA_FILE" in os.environ else {}
client = Elasticsearch(os.environ["ELASTICSEARCH_URL"], request_timeout=30, **TLS)


def check_searchable():
    """Check that every acknowledged document is searchable."""
    response = client.search(index="lines", query={"match_phrase": {"text": "the quick fox"}})
    assert [hit["_id"] for hit in response["hits"]["hits"]] == ["7"], response
    response = client.search(
        index="lines", query={"match": {"text": {"query": "jumsp", "fuzziness": "AUTO"}}}, size=LINE_COUNT
    )
    assert response["hits"]["total"]["value"] == LINE_COUNT - 1, response["hits"]["total"]
    assert client.get(index="lines", id="42")["_source"]["number"] == 42
    assert client.count(index="lines")["count"] == LINE_COUNT


def before():
    mappings = {"properties": {"text": {"type": "text"}, "number": {"type": "long"}}}
    client.indices.create(index="lines", mappings=mappings, settings={"number_of_shards": 3})
    texts = {7: "there is the quick fox"}
    actions = [
        {
            "_index": "lines",
            "_id": str(number),
            "text": texts.get(number, f"a quick dog jumps {number}"),
            "number": number,
        }
        for number in range(LINE_COUNT)
    ]
    assert helpers.bulk(client, actions, refresh="wait_for") == (LINE_COUNT, [])
    assert helpers.reindex(client, "lines", "copy") == (LINE_COUNT, 0)
    check_searchable()


def after():
    check_searchable()
    client.index(index="lines", id="new", document={"text": "written since"}, refresh=True)
    response = client.search(index="lines", query={"match": {"text": "since"}})
    assert [hit["_id"] for hit in response["hits"]["hits"]] == ["new"]
