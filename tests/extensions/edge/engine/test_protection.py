"""No spelling of a request, order of policies or damaged configuration lets a client past a route's policies."""

import asyncio
import json
from hashlib import sha256
from time import time

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.client.fake_cluster import FakeCluster
from tests.extensions.edge.protocols.harness import Harness, wait_until

KEYS = {sha256(name.encode()).hexdigest(): {"name": name} for name in ("ann", "bob")}
TRUNCATED_PEM = "-----BEGIN PUBLIC KEY-----\nMIIBIjAN\n-----END PUBLIC KEY-----"


def route(path, *policies, **fields):
    return {"path": path, "services": {"s": 1}, "policies": policies, **fields}


class Site(Harness):
    """`/` is open, and the policy `guard` asks for an API key."""

    route_path = "/"

    async def __aenter__(self):
        await super().__aenter__()
        self.configure(policy={"guard": {"key": {}}, "cache": {"cache": {}}}, key=KEYS)
        return self

    async def statuses(self, *paths, **request):
        return {path: (await self.request(path, **request))[0] for path in paths}


@pytest.fixture
async def site():
    async with Site() as harness:
        yield harness


async def test_every_spelling_of_a_protected_path_asks_for_credentials(site):
    site.configure(route={"admin": route("/admin", "guard"), "cafe": route("/caf%C3%A9/~ann", "guard")})
    spellings = [
        "/%61dmin/x",
        "/admin%2Fx",
        "/admin%2fx",
        "/%2Fadmin",
        "/admin;v=1/x",
        "/;v/admin",
        "/admin\\x",
        "/admin%5Cx",
    ]
    spellings += ["/caf%c3%a9/%7Eann", "/café/~ann", "http://localhost/%61dmin?x"]
    assert await site.statuses(*spellings) == dict.fromkeys(spellings, 401) and not site.requests
    assert (await site.request("/%61dmin/x?a=%2F", x_api_key="ann"))[::2] == (200, b"/%61dmin/x?a=%2F")
    others = ["/%2561dmin", "/administrator", "/a/http%3A%2F%2Fb", "/100%"]
    assert await site.statuses(*others) == dict.fromkeys(others, 200)


async def test_an_ambiguous_path_never_escapes_through_an_open_route(site):
    site.configure(policy={"other": {"basic": {}}})
    site.configure(route={"r": route("/", "guard"), "public": route("/public"), "admin": route("/admin", "other")})
    expected = {"/%70ublic/a%2Fb": 200, "/public%2Fx": 401, "/public;x": 401, "/admin%2Fx": 400}
    expected |= dict.fromkeys(["/public/..;/x", "/public/..\\x", "/public/%2e%2e%5cx", "/public/%00"], 400)
    assert await site.statuses(*expected) == expected


async def test_wildcards_and_conditions_match_what_they_name(site):
    routes = {"prefix": route("/admin*", "guard"), "secret": route("/u/*/secret", "guard"), "z": route("/u/*/*")}
    routes["socket"] = route("/chat", "guard", headers={"X-Forwarded-Proto": "https"})
    routes["beta"] = route("/beta", "guard", headers={"x-beta": "1"})
    routes["shop"] = route("/", "guard", host="shop.localhost")
    site.configure(route=routes)
    protected = ["/admin", "/admin/x", "/admins", "/u/ann/secret", "/u/a%2Fb/secret"]
    assert await site.statuses(*protected) == dict.fromkeys(protected, 401)
    assert (await site.request("/chat", x_forwarded_proto="https"))[0] == 401
    assert (await site.request("/beta", raw_headers="x-beta: 0\r\nx-beta: 1\r\n"))[0] == 401
    for host in ("Shop.localhost.", "shop.localhost.:80", "shop.localhost "):
        assert (await site.request("/", host=host))[0] == 401


@pytest.mark.parametrize(
    "damage",
    [
        {"policy": {"guard": {"jwt": {"algorithms": ["RS256"], "secret": TRUNCATED_PEM}}}},
        {"policy": {"guard": {"jwt": {"algorithms": ["RS256"], "jwks": {"keys": []}}}}},
        {"policy": {"guard": {"of a later release": {}}}},
        {"route": {"admin": route("/admin", "absent")}},
        {"route": {"admin": route("/admin", "guard", services={"absent": 1})}},
        {"route": {"admin": route("/admin", "guard", later_field=1)}},
        {"route": {"/admin": "no route"}},
    ],
)
async def test_a_route_that_cannot_be_built_answers_503_until_it_is_repaired(site, damage):
    site.configure(route={"admin": route("/admin", "guard")})
    intact = dict(site.edge.stored_values)
    site.configure(**damage)
    assert await site.statuses("/admin/users", "/%61dmin", "/x") == {"/admin/users": 503, "/%61dmin": 503, "/x": 200}
    assert "answers 503" in " ".join(json.loads((await site.request("/.tenfold/status"))[2])["wrong"])
    site.edge.stored_values = intact
    site.configure()
    assert (await site.request("/admin/users"))[0] == 401


async def test_a_damaged_route_of_unknown_place_blocks_all_requests(site):
    site.configure(route={"deep": route("/a/b"), "admin": "no route"})
    assert await site.statuses("/", "/a/b/c") == {"/": 503, "/a/b/c": 503}


async def test_other_damaged_entries_do_not_stop_a_key_from_being_revoked(site):
    site.configure(route={"r": route("/", "guard")})
    site.configure(node={"n9": "no address"}, port={"99999": "s"}, key=dict.fromkeys(KEYS))
    assert (await site.request(x_api_key="ann"))[0] == 401


async def test_a_preflight_header_does_not_choose_an_open_route(site):
    site.configure(route={"admin": route("/admin", "guard", methods=["OPTIONS", "POST"])})
    assert (await site.request("/admin", "OPTIONS", access_control_request_method="GET"))[0] == 401


async def test_a_service_receives_no_unchecked_credential_or_proxy_header(site):
    site.configure(route={"r": route("/", "guard")})
    assert (await site.request(x_api_key="ann", raw_headers="x-api-key: unchecked\r\n"))[0] == 401
    for name in ("X_Forwarded_For", "X-Forwarded_For", "X_Forwarded-For"):
        await site.request(x_api_key="ann", raw_headers=f"{name}: 10.0.0.1\r\n")
        assert b"10.0.0.1" not in site.requests[-1]


async def test_a_cache_hit_needs_credentials_whatever_the_order_of_policies(site):
    site.headers = "cache-control: public, max-age=60"
    site.configure(route={"r": route("/", "cache", "guard", "cache")})
    assert [(await site.request(x_api_key=key))[0] for key in ("ann", "", "bob")] == [200, 401, 200]
    assert len(site.requests) == 1


async def test_a_shield_node_never_skips_authentication(site):
    site.configure(route={"r": route("/", "guard", "cache")})
    assert (await site.request(cdn_loop="tenfold", tenfold_edge=f"{site.cache.shield_token.decode()} 0"))[0] == 401


async def test_a_limit_per_consumer_knows_the_consumer_whatever_the_order_of_policies(site):
    async with FakeCluster().client() as site.edge.cluster:
        site.configure(policy={"limit": {"limit": {"rate": 1, "per_s": 86_400, "by": "consumer"}}})
        site.configure(route={"r": route("/", "limit", "guard")})
        assert [(await site.request(x_api_key=key))[0] for key in ("ann", "bob", "ann")] == [200, 200, 429]


async def test_a_background_refresh_does_not_share_a_consumers_response(site):
    site.headers = "cache-control: public, max-age=0, stale-while-revalidate=60"
    site.configure(route={"r": route("/", "guard", "cache")})
    await site.request(x_api_key="ann")
    site.headers, site.body = "cache-control: max-age=60", b"for ann"
    await site.request(x_api_key="ann")
    await wait_until(lambda: len(site.requests) == 2 and not site.cache.shared_fetches)
    assert (await site.request(x_api_key="bob"))[2] != b"for ann"


@pytest.mark.parametrize(
    "lifetime", ["cache-control: public, max-age=60", "last-modified: Mon, 01 Jan 2024 00:00:00 GMT"]
)
async def test_a_response_that_sets_a_cookie_is_neither_stored_nor_given_to_waiting_requests(site, lifetime):
    """nginx has done the same since 0.8.44; see the directive proxy_cache_valid."""
    site.headers = f"{lifetime}\r\nSet-Cookie: session=ann"
    site.configure(route={"r": route("/", "cache")})
    site.may_respond.clear()
    visits = asyncio.gather(site.request(), site.request())
    await wait_until(lambda: any(fetch.waiters for fetch in site.cache.fetches))
    site.may_respond.set()
    assert [headers["set-cookie"] for _, headers, _ in await visits] == ["session=ann"] * 2
    assert len(site.requests) == 2 and not site.cache.store.variants


@pytest.mark.parametrize(
    ("header", "is_shared"),
    [
        ("last-modified: Mon, 01 Jan 2024 00:00:00 GMT", False),
        ("etag: x", False),
        ("cache-control: max-age=60", True),
        ("expires: Fri, 01 Jan 2100 00:00:00 GMT", True),
        ("cache-control: public\r\netag: x", True),
    ],
)
async def test_a_response_to_a_request_with_a_cookie_is_shared_only_if_it_says_so(site, header, is_shared):
    """Varnish's builtin.vcl caches no such response at all."""
    site.headers, site.body = header, b"for ann"
    site.configure(route={"r": route("/", "cache")})
    await site.request(cookie="session=ann")
    site.status, site.body = 403, b"log in"
    assert (await site.request(cache_control="max-stale=60"))[2] == (b"for ann" if is_shared else b"log in")


@pytest.mark.parametrize("scope", ["private", "public"])
@pytest.mark.parametrize(("method", "status"), [("GET", 304), ("HEAD", 200)])
async def test_a_revalidation_for_one_client_is_not_shared(site, method, status, scope):
    site.headers, site.body = "cache-control: max-age=0\r\netag: x", b"page"
    site.configure(route={"r": route("/", "cache")})
    await site.request()
    mark = "x-user: ann" if scope == "private" else "set-cookie: session=ann"
    site.status, site.headers = status, f"cache-control: {scope}, max-age=60\r\netag: x\r\n{mark}"
    await site.send(f"{method} /api HTTP/1.0\r\nhost: localhost\r\n\r\n".encode(), head_only=True)
    site.status, site.headers = 200, "cache-control: no-store"
    assert not {"set-cookie", "x-user"} & (await site.request())[1].keys()


async def test_a_cached_response_is_for_one_spelling_and_one_forwarded_host_and_a_purge_drops_all(site):
    site.configure(route={"r": route("/", "cache")})
    requests = [("/~a?b[]=1", {}), ("/%7Ea?b%5B%5D=1", {}), ("/~a?b[]=1", {"x_forwarded_host": "other.test"})]
    for fetches in (3, 6):
        for path, headers in requests * 2:
            assert (await site.request(path, **headers))[2] == path.encode()
        assert len(site.requests) == fetches
        site.cache.apply_purges({b"url/localhost/%7ea?b%5B%5D=1": fetches})


async def test_a_jwk_is_used_as_its_optional_fields_allow(site):
    private = rsa.generate_private_key(65537, 2048)
    public = jwt.algorithms.RSAAlgorithm.to_jwk(private.public_key(), as_dict=True)
    restrictions = {"any": {}, "rs": {"alg": "RS512"}, "enc": {"use": "enc"}}
    keys = [public | {"kid": kid} | fields for kid, fields in restrictions.items()]
    site.configure(policy={"guard": {"jwt": {"algorithms": ["PS256", "RS512"], "jwks": {"keys": keys}}}})
    site.configure(route={"r": route("/", "guard")})
    claims = {"sub": 42, "iat": time() + 5, "exp": time() + 60}
    cases = {"any PS256": 200, "any RS512": 200, "any RS256": 401, "rs RS512": 200, "rs PS256": 401, "enc RS512": 401}
    for case, status in cases.items():
        kid, algorithm = case.split()
        token = jwt.encode(claims, jwt.Key.load(private, algorithm), headers={"kid": kid})
        assert (await site.request(authorization=f"Bearer {token}"))[0] == status, case
    assert b"x-consumer: 42\r\n" in site.requests[-1]


async def test_every_key_of_a_set_without_ids_is_tried(site):
    secrets = [letter * 32 for letter in "abc"]
    keys = [jwt.algorithms.HMACAlgorithm.to_jwk(secret, as_dict=True) for secret in secrets[:2]]
    site.configure(policy={"guard": {"jwt": {"algorithms": ["HS256"], "jwks": {"keys": keys}}}})
    site.configure(route={"r": route("/", "guard")})
    tokens = [jwt.encode({"exp": time() + 60}, jwt.Key.load(secret, "HS256")) for secret in secrets]
    assert [(await site.request(authorization=f"Bearer {token}"))[0] for token in tokens] == [200, 200, 401]
