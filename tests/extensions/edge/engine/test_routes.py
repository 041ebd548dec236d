"""Which route a request takes, how its path is rewritten, and how the table is rebuilt."""

import json
from collections import Counter
from random import Random
from types import SimpleNamespace

from tenfold.extensions.edge.engine.table import Table
from tests.extensions.edge.protocols.harness import Harness

ROUTES = {
    "all": ({}, "/ /apis POST:/api/x /users/files shop.test:/x"),
    "api": ({"path": "/api", "methods": ["get"]}, "/api/x HEAD:/api/x /api/a/"),
    "deep": ({"path": "/api/a/b"}, "/api/a/b/c"),
    "itself": ({"path": "/api/a", "exact": True}, "/api/a"),
    "stars": ({"path": "/users/*/files"}, "/users/ann/files/x"),
    "shop": ({"host": "Shop.test", "path": "/api"}, "shop.test:/api"),
    "first": ({"path": "/api", "priority": 1, "headers": {"X-Beta": "1"}}, "beta:/api/x"),
}
"""For each route, its fields and the requests that must match it, as `fake_request` reads them."""


def fake_request(description):
    """Return a request for `/path`, `METHOD:/path`, `shop.test:/path` or `beta:/path`. The last has X-Beta: 1."""
    qualifier, _, path = description.rpartition(":")
    method = qualifier if qualifier.isupper() else "GET"
    host = "shop.test:80" if qualifier == "shop.test" else "localhost"
    fields = {"path": path.encode(), "method": method.encode(), "host": host.encode()}
    return SimpleNamespace(**fields, header_values=lambda name: [b"1"] if qualifier == "beta" else [])


def build_table(values, previous=None):
    return Table(values, {}, SimpleNamespace(compile=lambda name, spec: spec), b"", previous)


def stored_values(version=1, **kinds):
    values = {}
    for kind, entries in kinds.items():
        for name, value in entries.items():
            values[f"{{edge}}/{kind}/{name}".encode()] = (json.dumps(value).encode(), version)
    return values


def test_routes_rank_by_path_priority_conditions_and_age_and_services_share_by_weight():
    routes = {name: {"services": {"s": 1}, **spec} for name, (spec, _) in ROUTES.items()}
    values = stored_values(service={name: {"servers": {"a:1": 1}} for name in "st"}, route=routes)
    table = build_table(values)
    for name, (_, requests) in ROUTES.items():
        assert {request: table.match(fake_request(request)).name for request in requests.split()} == dict.fromkeys(
            requests.split(), name
        )
    table = build_table(values | stored_values(2, route={"a newer one": {"services": {"s": 3, "t": 1}}}))
    shares = Counter(table.match(fake_request("/")).choose_service() is table.services["s"] for _ in range(1000))
    assert 650 < shares[True] < 850


async def test_a_rewrite_replaces_the_matched_part_of_the_path():
    async with Harness() as harness:
        for case in (  # the route's path, its rewrite, the client's target, the service's target
            "/api / /api/a?b=/c /a?b=/c",
            "/api / /api?b /?b",
            "/api /v1/x /api/ /v1/x/",
            "/ /v1 /a /v1/a",
            "/users/*/files /f /users/ann/files/a /f/a",
        ):
            path, rewrite, target, seen = case.split()
            harness.configure(route={"r": {"path": path, "rewrite": rewrite, "services": {"s": 1}}})
            assert (await harness.request(target))[::2] == (200, seen.encode())


def test_an_incremental_table_equals_one_built_from_scratch():
    rng = Random(1)
    previous = None
    values = {}

    def shape(table):
        hosts = {
            host: {path: [route.name for route in routes] for path, routes in paths.items()}
            for host, paths in table.index.items()
        }
        return hosts, table.problems, table.host_names, table.ports, table.services.keys(), table.policies.keys()

    for version in range(1, 400):
        name = rng.choice("abcd")
        kind = rng.choice(["route", "route", "service", "policy", "port"])
        is_invalid = rng.random() < 0.2
        candidates = {
            "route": {
                "host": rng.choice(["", "h"]),
                "path": rng.choice(["/", "/x", "/x/*"]),
                "services": {rng.choice("abcd"): 1},
                "policies": rng.sample("abcd", 1),
            },
            "service": {"servers": {"nowhere" if is_invalid else "a:1": 1}},
            "policy": {} if is_invalid else {"cache": {}},
            "port": name,
        }
        change = stored_values(version, **{kind: {"80" if kind == "port" else name: candidates[kind]}})
        values = values | change if rng.random() < 0.8 else {key: values[key] for key in values if key not in change}
        table = build_table(values, previous)
        assert shape(table) == shape(build_table(values))
        if kind == "route" and previous is not None:
            assert all(table.routes[other] is previous.routes[other] for other in table.routes if other != name)
        previous = table
