"""Large Elasticsearch requests: valid ones work in bounded memory, and those past a limit are refused by their size."""

import json
import threading
import time
import tracemalloc
from urllib.parse import parse_qsl

import pytest

from tenfold.extensions.elasticsearch.protocols.elasticsearch import bulk
from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import VALUES_MAX
from tenfold.extensions.elasticsearch.protocols.elasticsearch.document_checker import DocumentChecker
from tenfold.extensions.search.engine.query.field_queries import FUZZY_LENGTH_MAX, TERMS_MAX, TEXT_LENGTH_MAX
from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, FakeRequest, search

ARRAY = b"[" + b"[1],[2],[3],[4]," * (VALUES_MAX // 2) + b"{}]"


@pytest.fixture
async def world(tmp_path):
    world = ElasticWorld(tmp_path)
    await world("PUT", "/lines/_doc/0", {"text": "the quick fox \U0001f600"}, refresh="true")
    return world


async def post(world, target, body):
    """Send a raw body, and return the status and the decoded response, which may have been streamed."""
    path, _, query = target.partition("?")
    response = await world.endpoint(FakeRequest("POST", path, dict(parse_qsl(query)), body))
    if isinstance(response.body, bytes):
        return response.status, json.loads(response.body)
    text = b"".join([piece async for piece in response.body])
    assert len(text) == response.size
    return response.status, json.loads(text)


@pytest.mark.parametrize(
    ("target", "template", "status", "reason"),
    [
        ("/lines/_bulk", b"%b\n", 400, "Malformed action/metadata line"),
        ("/lines/_bulk", b'{"update":{"_id":"0"}}\n{"doc":{"a":%b}}\n', 200, "content_too_long_exception"),
        ("/lines/_search", b'{"query":%b}', 413, "JSON values"),
        ("/lines/_msearch", b'{}\n{"query":%b}\n', 413, "JSON values"),
    ],
)
async def test_a_huge_array_is_refused_without_being_decoded(world, target, template, status, reason):
    body = template % ARRAY
    tracemalloc.start()
    try:
        response = await post(world, target, body)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert response[0] == status and reason in str(response[1])
    assert peak_bytes < 3 * len(body)  # decoding takes over twenty times its size


def bulk_body(count):
    """Return writes of which the later ones replace the earlier ones, and of which one fails."""
    lines = [f'{{"index":{{"_id":"{number % 7}"}}}}\r\n{{"n":{number}}}\r\n\n' for number in range(count)]
    lines.insert(4, '{"create":{"_id":"0"}}\n{}\n{"delete":{"_id":"1"}}\n')
    return "".join(lines).encode()


@pytest.mark.parametrize("query", ["", "pretty=true", "filter_path=items.*.error.type", "filter_path=errors,items.x"])
async def test_a_bulk_that_runs_in_groups_has_the_effect_and_the_response_of_one(tmp_path, monkeypatch, query):
    outcomes = []
    for group_size in 1000, 3:
        monkeypatch.setattr(bulk, "GROUP_WRITES_MAX", group_size)
        world = ElasticWorld(tmp_path / str(group_size))
        status, response = await post(world, f"/lines/_bulk?refresh=wait_for&{query}", bulk_body(10))
        hits = (await search(world, sort="n"))["hits"]["hits"]
        assert status == 200 and [hit["_source"]["n"] for hit in hits] == list(range(3, 10))
        outcomes.append(response | {"took": 0})
    assert outcomes[0] == outcomes[1]


async def test_a_malformed_line_in_the_last_group_writes_nothing(world, monkeypatch):
    monkeypatch.setattr(bulk, "GROUP_WRITES_MAX", 3)
    status, _ = await post(world, "/lines/_bulk?refresh=true", bulk_body(10) + b'{"indx":{}}\n{}\n')
    assert status == 400 and (await world("GET", "/lines/_doc/2"))[0] == 404


@pytest.mark.parametrize(
    "query",
    [
        {"query_string": {"query": "fox" + " " * TEXT_LENGTH_MAX}},
        {"match": {"text": "fox" + " " * TEXT_LENGTH_MAX}},
        {"match_phrase": {"text": "fox" + " " * TEXT_LENGTH_MAX}},
        {"match": {"text": {"query": "quickness " * 1000, "fuzziness": 2}}},
        {"fuzzy": {"text": "x" * (FUZZY_LENGTH_MAX + 1)}},
    ],
    ids=["query_string", "match", "phrase", "fuzzy words", "fuzzy word"],
)
async def test_a_query_past_a_limit_has_too_many_clauses(world, query):
    status, response = await world("POST", "/lines/_search", {"query": query})
    assert (status, response["error"]["type"]) == (400, "too_many_clauses")


@pytest.mark.parametrize(
    "query",
    [
        {"query_string": {"query": " OR ".join(f"_id:{number:036}" for number in range(1000)) + " OR text:fox"}},
        {"query_string": {"query": r"text:\ud83d\ude00"}},
        {"terms": {"_id": [str(number) for number in range(TERMS_MAX)]}},
        {"match": {"text": {"query": "quickk " * 50, "fuzziness": 2}}},
    ],
    ids=["query_string", "surrogate pair", "terms", "fuzzy"],
)
async def test_a_large_valid_query_runs(world, query):
    assert (await search(world, query=query))["hits"]["total"]["value"] == 1


@pytest.mark.timed
@pytest.mark.parametrize(
    "options", [{"fields": ["text^" + "1" * 100_000 + "x"]}, {"minimum_should_match": " " * 300_000}]
)
async def test_a_long_option_is_refused_in_linear_time(world, options):
    cpu_before_s = time.thread_time()
    status, _ = await world("POST", "/lines/_search", {"query": {"multi_match": {"query": "fox", **options}}})
    assert status == 400 and time.thread_time() - cpu_before_s < 5  # quadratic time would be minutes


async def test_a_large_document_is_checked_off_the_event_loop(world, monkeypatch):
    threads = []
    check = DocumentChecker.check

    def recording_check(checker, source):
        threads.append(threading.current_thread())
        check(checker, source)

    monkeypatch.setattr(DocumentChecker, "check", recording_check)
    status, response = await world("POST", "/lines/_doc", {"numbers": [1] * 20_000 + ["x"]})
    assert (status, response["error"]["type"]) == (400, "document_parsing_exception")
    assert threads and threading.current_thread() not in threads
