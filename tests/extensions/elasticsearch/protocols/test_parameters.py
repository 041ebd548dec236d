"""Every parameter and body key that the official Python client can send is honoured or refused by name.

The client's signatures supply the names. One that an endpoint accepts must occur in a request whose answer is compared
with OpenSearch's, or have a reason why it is always satisfied. So a name cannot be accepted and then forgotten.
"""

import inspect
import json
import warnings
from contextlib import suppress
from urllib.parse import parse_qsl, unquote, urlencode

import pytest
from elasticsearch import Elasticsearch
from elasticsearch._sync.client._base import NamespacedClient

from tenfold.extensions.elasticsearch.protocols.elasticsearch.dispatch import (
    ALWAYS_SATISFIED,
    COMMON_PARAMETERS,
    PARSERS,
    Dispatcher,
)
from tenfold.extensions.search.engine.errors import ElasticsearchError
from tests.extensions.elasticsearch.protocols.elastic_world import ElasticWorld, FakeRequest
from tests.extensions.elasticsearch.protocols.opensearch import dashboards
from tests.extensions.elasticsearch.protocols.opensearch.conversation import REQUESTS

WITHOUT_EFFECT = {
    ("_get", "preference"): "the leader answers, and every replica has the same document",
    ("_get_source", "preference"): "as for _get",
    ("_mget", "preference"): "as for _get",
    ("_open_pit", "preference"): "a point in time is always searched at the leader",
    ("_delete", "_source"): "the answer has no sources",
    ("_search", "runtime_mappings"): "only an empty object is accepted",
}
TESTED_ELSEWHERE = {("_put_mapping", "dynamic_templates"), ("_search", "track_scores")}
"""In test_mapped_features.py and test_repositories.py."""
NOT_COMPARABLE = {("_close_pit", "id"), *(("_cat_nodes", name) for name in ("format", "h", "s", "v"))}
"""OpenSearch lacks the first, and its nodes have other names. Tested in test_endpoint.py."""


class CapturingClient(Elasticsearch):
    def perform_request(self, method, path, *, params=None, body=None, **_):
        raise CapturedRequest(method, path, dict(params or {}), body)


class CapturedRequest(Exception):
    pass


def api_methods():
    client = CapturingClient("http://127.0.0.1:1")
    for owner in client, *(member for member in vars(client).values() if isinstance(member, NamespacedClient)):
        for name, function in vars(type(owner) if owner is not client else Elasticsearch).items():
            if inspect.isfunction(function) and "error_trace" in inspect.signature(function).parameters:
                yield getattr(owner, name)


def capture(method, **arguments):
    """Return the request that the call sends. Arguments that the client insists on are filled in."""
    parameters = inspect.signature(method).parameters
    arguments = {
        name: "x" for name, parameter in parameters.items() if parameter.default is parameter.empty
    } | arguments
    for _ in range(6):
        try:
            with warnings.catch_warnings(action="ignore"):
                method(**arguments)
        except CapturedRequest as request:
            return request.args
        except ValueError as error:
            missing = [name for name in parameters if f"'{name}'" in str(error) and name not in arguments]
            if not missing:
                return None
            arguments[missing[0]] = "x"
    return None


def find_route(dispatcher, method, path):
    with suppress(ElasticsearchError):
        return dispatcher.find(method, [unquote(segment) for segment in path.split("/") if segment])[0]


def handler_name(route):
    return getattr(route.handler, "func", route.handler).__name__


@pytest.fixture
def world(tmp_path):
    return ElasticWorld(tmp_path)


@pytest.mark.long
async def test_every_client_argument_is_listed_by_its_route_or_rejected_by_name(world):
    dispatcher = Dispatcher(world.endpoint.routes)
    rejected_count = 0
    for method in api_methods():
        plain = capture(method)
        if plain is None or find_route(dispatcher, *plain[:2]) is None:
            assert plain is None or (await world.send(*plain[:2], ""))[0] in (400, 405), plain
            continue
        for argument in inspect.signature(method).parameters.keys() - {"body"}:
            verb, path, params, body = capture(method, **{argument: "x"}) or plain
            route = find_route(dispatcher, verb, path)
            if route is None:
                continue
            keys = body if isinstance(body, dict) and route.body_keys is not None else {}
            unknown = [
                ({name: "x"}, None) for name in params if name not in f"{route.parameters} {COMMON_PARAMETERS}".split()
            ]
            unknown += [({}, {key: "x"}) for key in keys if key not in route.body_keys.split()]
            for query, content in unknown:
                status, answer = await world.send(
                    verb, f"{path}?{urlencode(query)}", json.dumps(content) if content else ""
                )
                is_named = verb == "HEAD" or f"[{next(iter(query or content))}]" in answer.decode()
                assert status == 400 and is_named, (path, query, content)
                rejected_count += 1
    assert rejected_count > 200, "the client's signatures are no longer read"
    assert await world("GET", "/_cat/indices", format="json") == (200, []), "a refused request has changed something"


def test_every_listed_parameter_is_compared_with_opensearch_or_always_satisfied(world):
    dispatcher = Dispatcher(world.endpoint.routes)
    compared = set()
    for method, target, body in *REQUESTS, *dashboards.requests(shards=1):
        path, _, query = target.partition("?")
        if route := find_route(dispatcher, method, path):
            names = [name for name, _ in parse_qsl(query, keep_blank_values=True)] + [
                *(body if isinstance(body, dict) else ())
            ]
            compared |= {(handler_name(route), name) for name in names}
    listed = {
        (handler_name(route), name)
        for route in world.endpoint.routes
        for name in f"{route.parameters} {route.body_keys or ''}".split()
        if name not in ALWAYS_SATISFIED
    }
    assert sorted(listed - compared - WITHOUT_EFFECT.keys() - NOT_COMPARABLE - TESTED_ELSEWHERE) == []
    assert {name for route in world.endpoint.routes for name in route.parameters.split()} <= PARSERS.keys()


@pytest.mark.parametrize(("api", "header"), [("_delete_by_query", ""), ("_search", ""), ("_msearch", "{}\n")])
async def test_a_repeated_key_in_a_request_is_refused(world, api, header):
    """Keeping only the last `filter` would delete or return documents that the first one excludes."""
    await world("PUT", "/notes/_doc/1", {"owner": "bob"}, refresh="true")
    body = '{"query": {"bool": {"filter": {"term": {"owner": "ann"}}, "filter": {"match_all": {}}}}}\n'
    answer = await world.endpoint(FakeRequest("POST", f"/notes/{api}", {}, (header + body).encode()))
    assert b"Duplicate field [filter]" in answer.body
    assert (await world("GET", "/notes/_doc/1"))[0] == 200
