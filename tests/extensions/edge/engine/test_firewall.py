"""The firewall's rules, and the spellings of a request that must not get past them."""

import asyncio
import random
from fnmatch import fnmatchcase

import pytest

from tenfold.extensions.edge.engine.firewall_rules import matches_wildcards
from tests.extensions.edge.protocols.harness import Harness, HttpClient

OFFICE = "127.0.1.7"
STRANGER = "127.0.2.7"
OFFICE_ONLY = [{"action": "allow", "addresses": ["127.0.1.0/24"]}, {"action": "deny", "paths": ["/admin"]}]
WEBSOCKET = {"connection": "upgrade", "upgrade": "websocket"}


def deny(**conditions):
    return {"action": "deny", **conditions}


def allow(**conditions):
    return {"action": "allow", **conditions}


class Site(Harness):
    """The route `/` has the policies `before`, and then a firewall."""

    route_path = "/"

    def __init__(self, *rules, before=(), **settings):
        super().__init__(*before, {"firewall": {"rules": rules, **settings}})

    async def status_of(self, path="/", **request):
        return (await self.request(path, **request))[0]


async def test_the_first_rule_that_meets_all_its_conditions_decides():
    rules = [allow(addresses=[OFFICE], methods=["get"]), deny(paths=["/admin", "/*.php"]), allow(methods=["GET"])]
    async with Site(*rules, default="deny") as site:
        assert await site.status_of("/admin/x", source_ip=OFFICE) == 200
        assert await site.status_of("/admin/x", source_ip=OFFICE, method="POST") == 403
        for path, status in {"/admin": 403, "/a.php?x": 403, "/administrator": 200, "/?/admin": 200}.items():
            assert await site.status_of(path, source_ip=STRANGER) == status, path
        assert await site.status_of("/", method="PURGE") == await site.status_of("*", method="OPTIONS") == 403
        assert b'firewall_refused_total{policy="p0"} 5' in (await site.request("/.tenfold/metrics"))[2]


async def test_addresses_match_by_range_whether_or_not_they_are_mapped():
    ranges = ["10.0.0.0/8", "2001:db8::/32", "::ffff:192.0.2.0/120", "fe80::1"]
    denied = [
        "10.0.0.0",
        "10.255.255.255",
        "::ffff:10.1.2.3",
        "::FFFF:a01:203",
        "2001:DB8::1",
        "192.0.2.9",
        "fe80::1%a",
    ]
    allowed = ["9.255.255.255", "11.0.0.0", "2001:db9::", "192.0.3.0", "::a01:203", "32.1.13.184"]
    async with Site(deny(addresses=ranges), trusted_proxies=["127.0.0.1"]) as site:
        statuses = {address: await site.status_of(x_forwarded_for=address) for address in denied + allowed}
        assert statuses == dict.fromkeys(denied, 403) | dict.fromkeys(allowed, 200)


async def test_forwarded_for_is_believed_only_as_far_as_trusted_proxies_wrote_it():
    async with Site(*OFFICE_ONLY, trusted_proxies=["127.0.3.0/24"]) as site:
        forged = {"x_forwarded_for": OFFICE, "forwarded": f"for={OFFICE}", "cdn_loop": "tenfold", "tenfold_edge": "x 1"}
        assert await site.status_of("/admin", source_ip=STRANGER, **forged) == 403
        for lines, status in {
            (OFFICE,): 200,
            (f"nonsense, {OFFICE}, 127.0.3.2",): 200,
            (f"{OFFICE}, {STRANGER}",): 403,
            (OFFICE, STRANGER): 403,
            (f"{OFFICE}, unknown",): 400,
            (): 403,
        }.items():
            raw_headers = "".join(f"x-forwarded-for: {line}\r\n" for line in lines)
            assert await site.status_of("/admin", source_ip="127.0.3.1", raw_headers=raw_headers) == status, lines


async def test_no_spelling_of_a_path_escapes_a_denial_or_gains_an_allowance():
    denied = ["/%61dmin", "/ADMIN/x", "/admin%2Fx", "/%2Fadmin", "/admin;v/x", "/;v/admin", "/admin\\x", "/admin%5Cx"]
    denied += ["http://localhost/admin", "/admin/public%2Fx", "/admin/public;x", "/admin/PUBLIC"]
    malformed = ["//admin", "/x/../admin", "/./admin", "/admin/public/%2e%2e/x", "/admin/public/..;/x", "/admin%00"]
    async with Site(allow(paths=["/admin/public"]), deny(paths=["/admin"])) as site:
        statuses = {path: await site.status_of(path) for path in denied + malformed}
        assert statuses == dict.fromkeys(denied, 403) | dict.fromkeys(malformed, 400) and not site.requests
        assert await site.status_of("/admin/%70ublic/a%2Fb") == 200


async def test_an_ambiguous_path_or_a_preflight_does_not_reach_an_open_route():
    async with Site(deny(addresses=[STRANGER])) as site:
        guarded = {"path": "/admin", "services": {"s": 1}, "policies": ["p0"], "methods": ["GET", "OPTIONS"]}
        site.configure(route={"r": {"services": {"s": 1}}, "admin": guarded})
        assert await site.status_of("/admin%2Fx", source_ip=STRANGER) == 403
        preflight = {"method": "OPTIONS", "access_control_request_method": "PUT"}
        assert await site.status_of("/admin", source_ip=STRANGER, **preflight) == 403
        assert await site.status_of("/other", source_ip=STRANGER) == 200


async def test_repeated_and_respelled_headers_escape_no_denial():
    rules = [deny(headers={"X-Role": "admin"}), deny(headers={"user-agent": "*scan*"}), deny(methods=["DELETE"])]
    async with Site(*rules, deny(headers={"host": "a.localhost"}), deny(headers={"x-debug": "*"})) as site:
        for lines in (
            "x-role: user\r\nx-role: admin",
            "x-role: admin\r\nx-role: user",
            "x-role: user, Admin",
            "X_Role: admin ",
            "user-agent: a\r\nuser-agent: PortScanner/1",
            "x-http-method-override: delete",
            "x-debug:",
        ):
            assert await site.status_of(raw_headers=f"{lines}\r\n") == 403, lines
        assert await site.status_of(host="A.localhost.:80") == 403
        assert await site.status_of(x_role="administrator", user_agent="curl") == 200


async def test_a_header_allows_only_if_all_of_its_values_match():
    async with Site(deny(headers={"user-agent": ""}), allow(headers={"x-team": "red"}), default="deny") as site:
        assert await site.status_of(user_agent="curl", x_team="red") == 200
        assert await site.status_of(x_team="red") == await site.status_of(user_agent="curl") == 403
        for lines in ("x-team: red\r\nx-team: blue", "x-team: red\r\nx_team: blue", "x-team: red, blue", "x-team: RED"):
            assert await site.status_of(user_agent="curl", raw_headers=f"{lines}\r\n") == 403, lines


async def test_a_host_is_allowed_in_any_letter_case():
    async with Site(allow(headers={"Host": "Shop.localhost"}), default="deny") as site:
        assert await site.status_of(host="Shop.localhost") == await site.status_of(host="shop.localhost") == 200
        assert await site.status_of(host="other.localhost") == 403


@pytest.mark.parametrize("chunked", [False, True])
async def test_a_body_is_limited_however_it_is_framed(chunked):
    async with Site(allow(addresses=[OFFICE]), deny(body_bytes_over=100_000), allow(paths=["/api"])) as site:
        for source_ip, size, status in [(STRANGER, 100_000, 200), (STRANGER, 100_001, 413), (OFFICE, 100_001, 200)]:
            async with HttpClient(site, source_ip) as client:
                assert (await client.request("POST", size, chunked))[0] == status
        assert site.edge.policies.firewall_refusals == {"p0": 1}


async def test_a_cached_response_is_not_served_to_a_denied_client():
    async with Site(*OFFICE_ONLY, before=[{"cache": {}}]) as site:
        for _ in range(2):
            _, headers, secret = await site.request("/admin?page=1", source_ip=OFFICE)
        assert "hit" in headers["cache-status"]
        for path in ("/admin?page=1", "/%61dmin?page=1", "/admin%3Fpage=1"):
            assert (await site.request(path, source_ip=STRANGER))[2] != secret, path


async def test_a_shield_does_not_take_another_node_for_the_client():
    shield = [{"cache": {"shield": True}}]
    async with Site(*OFFICE_ONLY, before=shield) as first, Site(*OFFICE_ONLY, before=shield) as second:
        for site in (first, second):
            site.configure(node={"n1": first.edge.address, "n2": second.edge.address})
        for number in range(30):
            assert await first.status_of(f"/admin/{number}", source_ip=OFFICE, tenfold_edge="forged 0") == 200
            assert await first.status_of(f"/admin/{number}", source_ip=STRANGER) == 403
        assert second.requests, "no request went through the shield"


@pytest.mark.parametrize("rule", [deny(paths=["/chat"]), deny(headers={"upgrade": "websocket"})])
async def test_a_denied_websocket_request_is_answered_once_and_never_forwarded(rule):
    async with Site(rule) as site, HttpClient(site) as client:
        upgrade = b"GET /chat HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n"
        client.writer.write(upgrade + b"GET /next HTTP/1.1\r\nhost: localhost\r\n\r\n")
        assert (await client.read_response())[0] == 403
        async with asyncio.timeout(5):
            assert await client.reader.read(1) == b""
        assert not site.requests and site.edge.policies.firewall_refusals == {"p0": 1}


async def test_an_allowed_websocket_request_becomes_a_tunnel():
    async with Site(*OFFICE_ONLY) as site:
        site.headers = "connection: upgrade\r\nupgrade: websocket"
        site.status = 101
        assert (await site.request("/admin", source_ip=OFFICE, **WEBSOCKET))[0] == 101


def test_wildcards_match_as_in_fnmatch():
    rng = random.Random(1)
    for _ in range(3000):
        pattern = bytes(rng.choices(b"ab*", k=rng.randrange(6)))
        text = bytes(rng.choices(b"ab", k=rng.randrange(6)))
        assert matches_wildcards(pattern, text) == fnmatchcase(text, pattern), (pattern, text)
