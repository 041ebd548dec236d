"""Compares queries, BM25 scores and aggregations with naive Python implementations over the same documents."""

import math
import random
import re
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, search

WORDS = "fox foxes dog dogs brown quick quickly quiet jump jumped jumping lazy the a über straße"
STEMS = {"foxes": "fox", "dogs": "dog", "quickly": "quick", "jumped": "jump", "jumping": "jump"}
MAPPINGS = {
    "english": {"type": "text", "analyzer": "english"},
    "typed": {"type": "search_as_you_type"},
    "word": {"type": "keyword"},
    "day": {"type": "date"},
}


def documents():
    rng = random.Random(22)
    generated = []
    for number in range(90):
        text = " ".join(rng.choices(WORDS.split(), k=rng.randint(2, 12)))
        generated.append(
            {
                "text": text,
                "english": text,
                "typed": text,
                "word": rng.choice(["alpha", "beta", "Gamma", "g*"]),
                "n": number % 7,
                "x": number / 4,
                "flag": number % 3 == 0,
                "day": f"{datetime(2024, 1, 1, tzinfo=UTC) + timedelta(days=number):%Y-%m-%d}",
                "tags": rng.sample(range(5), rng.randint(0, 3)),
                "inner": {"name": text.split()[0]},
            }
        )
    return generated


DOCS = documents()


def has_any(*words):
    return lambda doc: {*words} & {*doc["text"].split()}


def has_words_matching(pattern):
    return lambda doc: re.search(rf"(^| ){pattern}", doc["text"])


QUERIES = [
    ({"match_all": {}}, lambda doc: True),
    ({"match_none": {}}, lambda doc: False),
    ({"match": {"text": "Fox, LAZY!"}}, has_any("fox", "lazy")),
    (
        {"match": {"text": {"query": "fox lazy", "operator": "and"}}},
        lambda doc: has_any("fox")(doc) and has_any("lazy")(doc),
    ),
    (
        {"match": {"text": {"query": "fox lazy dog", "minimum_should_match": 2}}},
        lambda doc: len(has_any("fox", "lazy", "dog")(doc)) > 1,
    ),
    (
        {"match": {"text": {"query": "fox lazy dog", "minimum_should_match": "-34%"}}},
        lambda doc: len(has_any("fox", "lazy", "dog")(doc)) > 1,
    ),
    ({"match": {"text": {"query": "qiuck", "fuzziness": "AUTO"}}}, has_any("quick")),
    ({"match": {"english": "jumps the foxes"}}, has_any("jump", "jumped", "jumping", "fox", "foxes")),
    ({"match": {"n": 3}}, lambda doc: doc["n"] == 3),
    ({"match_phrase": {"text": "quick brown"}}, has_words_matching("quick brown( |$)")),
    ({"match_phrase": {"text": {"query": "quick brown", "slop": 1}}}, has_words_matching(r"quick (\S+ )?brown( |$)")),
    ({"match_phrase_prefix": {"text": "quick bro"}}, has_words_matching("quick bro")),
    ({"match_bool_prefix": {"text": "lazy jum"}}, lambda doc: has_any("lazy")(doc) or has_words_matching("jum")(doc)),
    (
        {
            "multi_match": {
                "query": "quick f",
                "type": "bool_prefix",
                "operator": "and",
                "fields": ["typed", "typed._2gram"],
            }
        },
        lambda doc: has_any("quick")(doc) and has_words_matching("f")(doc),
    ),
    (
        {"match_bool_prefix": {"typed._2gram": "brown quick f"}},
        lambda doc: has_words_matching("brown quick( |$)")(doc) or has_words_matching("quick f")(doc),
    ),
    ({"multi_match": {"query": "beta", "fields": ["wor*", "text^3"]}}, lambda doc: doc["word"] == "beta"),
    (
        {"multi_match": {"query": "fox dog", "type": "phrase", "fields": ["text", "word"]}},
        has_words_matching("fox dog( |$)"),
    ),
    ({"multi_match": {"query": "über", "type": "most_fields"}}, has_any("über")),
    ({"term": {"word": "Gamma"}}, lambda doc: doc["word"] == "Gamma"),
    ({"term": {"word": {"value": "gAMMA", "case_insensitive": True}}}, lambda doc: doc["word"] == "Gamma"),
    ({"term": {"flag": True}}, lambda doc: doc["flag"]),
    ({"term": {"tags": 2}}, lambda doc: 2 in doc["tags"]),
    ({"terms": {"word": ["alpha", "g*"], "boost": 2}}, lambda doc: doc["word"] in ("alpha", "g*")),
    ({"terms": {"day": ["2024-01-03"]}}, lambda doc: doc["day"] == "2024-01-03"),
    ({"range": {"n": {"gte": 1.5, "lt": 4}}}, lambda doc: 2 <= doc["n"] < 4),
    ({"range": {"x": {"gt": 1, "lte": 7.25}}}, lambda doc: 1 < doc["x"] <= 7.25),
    ({"range": {"day": {"gt": "2024-01-31", "lte": "2024-02-29||/M"}}}, lambda doc: doc["day"][:7] == "2024-02"),
    ({"range": {"word": {"gte": "alpha", "lt": "b"}}}, lambda doc: doc["word"] == "alpha"),
    ({"exists": {"field": "tags"}}, lambda doc: doc["tags"]),
    ({"exists": {"field": "inner"}}, lambda doc: True),
    ({"ids": {"values": ["3", "nobody"]}}, lambda doc: doc is DOCS[3]),
    ({"prefix": {"text": "qui"}}, has_words_matching("qui")),
    ({"wildcard": {"text": "j*p?d"}}, has_any("jumped")),
    ({"wildcard": {"word": "g[*]".replace("[*]", "*")}}, lambda doc: doc["word"] == "g*"),
    ({"regexp": {"text": "(fox|dog)(es|s)"}}, has_any("foxes", "dogs")),
    ({"fuzzy": {"text": {"value": "strase", "fuzziness": 2}}}, has_any("straße")),
    ({"constant_score": {"filter": {"term": {"inner.name": "lazy"}}}}, lambda doc: doc["inner"]["name"] == "lazy"),
    ({"dis_max": {"queries": [{"term": {"n": 1}}, {"term": {"n": 2}}]}}, lambda doc: doc["n"] in (1, 2)),
    (
        {"bool": {"must": {"term": {"n": 1}}, "must_not": [{"match": {"text": "fox"}}]}},
        lambda doc: doc["n"] == 1 and not has_any("fox")(doc),
    ),
    ({"bool": {"must_not": {"match": {"text": "fox"}}}}, lambda doc: not has_any("fox")(doc)),
    ({"bool": {"filter": {"term": {"n": 1}}, "should": [{"match": {"text": "fox"}}]}}, lambda doc: doc["n"] == 1),
    (
        {"bool": {"should": [{"term": {"n": 1}}, {"term": {"flag": True}}], "minimum_should_match": 2}},
        lambda doc: doc["n"] == 1 and doc["flag"],
    ),
    (
        {"query_string": {"query": 'text:(fox OR dog) AND NOT n:[2 TO 5] -"lazy dog"'}},
        lambda doc: (
            has_any("fox", "dog")(doc) and doc["n"] not in range(2, 6) and not has_words_matching("lazy dog( |$)")(doc)
        ),
    ),
    (
        {"query_string": {"query": "lazy && fox || über", "default_field": "text"}},
        lambda doc: has_any("lazy")(doc) and has_any("fox")(doc),
    ),
    (
        {"query_string": {"query": "lazy jum*", "fields": ["text"], "default_operator": "and"}},
        lambda doc: has_any("lazy")(doc) and has_words_matching("jum")(doc),
    ),
]


@pytest.fixture
async def world(tmp_path):
    world = ElasticWorld(tmp_path)
    for name, shards in (("all", 3), ("one", 1)):
        body = {"settings": {"number_of_shards": shards}, "mappings": {"properties": MAPPINGS}}
        assert (await world("PUT", f"/{name}", body))[0] == 200
        rows = [part for number, doc in enumerate(DOCS) for part in ({"index": {"_id": str(number)}}, doc)]
        assert not (await world("POST", f"/{name}/_bulk", rows))[1]["errors"]
    return world


async def test_every_query_matches_the_same_documents_as_its_predicate(world):
    for query, predicate in QUERIES:
        response = await search(world, "all", query=query, size=100)
        expected = [str(number) for number, doc in enumerate(DOCS) if predicate(doc)]
        assert sorted((hit["_id"] for hit in response["hits"]["hits"]), key=int) == expected, query
        assert response["hits"]["total"]["value"] == len(expected)


def bm25(texts, words):
    """Return the BM25 score (k1 = 1.2, b = 0.75) of every text that has any of the words."""
    average = sum(map(len, texts)) / len(texts)
    scores = Counter()
    for word in words:
        document_frequency = sum(word in text for text in texts)
        idf = math.log(1 + (len(texts) - document_frequency + 0.5) / (document_frequency + 0.5))
        for number, text in enumerate(texts):
            if term_frequency := text.count(word):
                scores[str(number)] += (
                    idf * 2.2 * term_frequency / (term_frequency + 1.2 * (0.25 + 0.75 * len(text) / average))
                )
    return scores


async def test_documents_are_ranked_by_bm25(world):
    texts = [doc["text"].split() for doc in DOCS]
    stems = [[STEMS.get(word, word) for word in text if word not in ("the", "a")] for text in texts]
    for field, tokenized, words in (("text", texts, ["quick", "fox", "über"]), ("english", stems, ["jump", "dog"])):
        response = await search(world, "one", query={"match": {field: " ".join(words)}}, size=100)
        scores = {hit["_id"]: hit["_score"] for hit in response["hits"]["hits"]}
        assert scores == pytest.approx(bm25(tokenized, words), rel=1e-4)
        assert [*scores.values()] == sorted(scores.values(), reverse=True)


def count_values(key, docs=DOCS):
    return Counter(value for doc in docs for value in (key(doc) if isinstance(key(doc), list) else [key(doc)]))


async def test_aggregations_match_naive_counts(world):
    foxes = [doc for doc in DOCS if has_any("fox")(doc)]
    aggs = {
        "words": {"terms": {"field": "word"}, "aggs": {"sum": {"sum": {"field": "x"}}}},
        "tags": {"terms": {"field": "tags", "order": {"_key": "asc"}}},
        "months": {"date_histogram": {"field": "day", "calendar_interval": "month"}},
        "weeks": {"date_histogram": {"field": "day", "fixed_interval": "7d"}},
        "steps": {"histogram": {"field": "x", "interval": 2.5}},
        "ranges": {"range": {"field": "n", "ranges": [{"to": 2}, {"from": 1, "to": 6}, {"from": 4}]}},
        "x": {"stats": {"field": "x"}},
        "kinds": {"cardinality": {"field": "word"}},
        "middle": {"percentiles": {"field": "x", "percents": [50]}},
        "foxes": {"filter": {"match": {"text": "fox"}}, "aggs": {"n": {"terms": {"field": "n", "size": 7}}}},
        "two": {"filters": {"filters": {"flag": {"term": {"flag": True}}, "none": {"match_none": {}}}}},
    }
    response = (await search(world, "all", size=0, aggs=aggs))["aggregations"]

    def buckets(name, parent=response):
        return {bucket["key"]: bucket["doc_count"] for bucket in parent[name]["buckets"]}

    assert buckets("words") == count_values(lambda doc: doc["word"]) and buckets("tags") == count_values(
        lambda doc: doc["tags"]
    )
    for bucket in response["words"]["buckets"]:
        assert bucket["sum"]["value"] == sum(doc["x"] for doc in DOCS if doc["word"] == bucket["key"])
    months = {bucket["key_as_string"][:7]: bucket["doc_count"] for bucket in response["months"]["buckets"]}
    assert months == count_values(lambda doc: doc["day"][:7])
    assert sum(buckets("weeks").values()) == 90 and len(buckets("weeks")) in (13, 14)
    assert buckets("steps") == count_values(lambda doc: doc["x"] // 2.5 * 2.5)
    ranges = ((0, 2), (1, 6), (4, 99))
    assert [*buckets("ranges").values()] == [sum(low <= doc["n"] < high for doc in DOCS) for low, high in ranges]
    numbers = [doc["x"] for doc in DOCS]
    assert response["x"] == {"count": 90, "min": 0, "max": max(numbers), "avg": sum(numbers) / 90, "sum": sum(numbers)}
    assert response["kinds"]["value"] == 4 and response["middle"]["values"]["50.0"] == pytest.approx(11.1, rel=0.05)
    assert response["foxes"]["doc_count"] == len(foxes) and buckets("n", response["foxes"]) == count_values(
        lambda doc: doc["n"], foxes
    )
    assert response["two"]["buckets"] == {"flag": {"doc_count": 30}, "none": {"doc_count": 0}}


async def test_a_histogram_interval_that_would_merge_buckets_is_refused(world):
    histogram = {"histogram": {"field": "x", "interval": 1e-300, "min_doc_count": 1}}
    status, answer = await world("POST", "/all/_search", {"size": 0, "aggs": {"steps": histogram}})
    assert status == 400 and "too small" in answer["error"]["reason"]
