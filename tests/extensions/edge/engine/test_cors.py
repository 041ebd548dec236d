"""The CORS policy."""

from tests.extensions.edge.protocols.harness import Harness


async def test_cross_origin_requests_are_allowed_only_as_the_cors_policy_says():
    allowed_page = {"origin": "https://shop.test"}
    foreign_page = {"origin": "https://evil.test"}
    allow = "access-control-allow-"
    shop = {
        "origins": [allowed_page["origin"]],
        "methods": ["GET", "PUT"],
        "headers": ["x-api-key"],
        "exposed": ["x-left"],
        "credentials": True,
    }
    preflight_headers = {
        "vary": "origin",
        f"{allow}origin": allowed_page["origin"],
        f"{allow}methods": "GET, PUT",
        f"{allow}headers": "x-api-key",
    }
    error_headers = {f"{allow}credentials": "true", "access-control-expose-headers": "x-left"}
    preflight = {"method": "OPTIONS", "access_control_request_method": "PUT"}
    picture = {"sec_fetch_site": "cross-site", "sec_fetch_mode": "no-cors"}
    async with Harness({"key": {}}, {"cors": shop}) as harness:

        async def expect(status, expected_headers, **request):
            actual_status, headers, _ = await harness.request(**request)
            assert (actual_status, {name: headers.get(name) for name in expected_headers}) == (
                status,
                expected_headers,
            ), request

        await expect(200, preflight_headers, **allowed_page, **preflight)
        await expect(401, error_headers, **allowed_page)  # the page may read the error
        for variation in (preflight, {}, {"method": "POST"}, allowed_page | {"host": "evil.test"}):
            await expect(403, {f"{allow}origin": None}, **foreign_page | variation)
        await expect(403, {}, **picture)
        harness.configure(policy={"p0": {"cors": {"origins": ["*"]}}, "p1": {"cache": {}}})
        await expect(200, {}, origin="null", **preflight)
        assert not harness.requests
        for _ in range(2):
            await expect(200, {f"{allow}origin": "*"}, origin="null")
        assert len(harness.requests) == 1
        await expect(200, {}, **picture)


async def test_a_page_on_localhost_may_embed_a_response_but_a_page_of_another_site_may_not():
    picture = {"sec_fetch_site": "cross-site", "sec_fetch_mode": "no-cors", "sec_fetch_dest": "image"}
    local_pages = ("http://localhost:3000/", "http://app.localhost/a?b", "https://127.0.0.1/", "http://[::1]:3000/")
    foreign_pages = (
        "",
        "localhost",
        "https://evil.test/",
        "http://localhost.evil.test/",
        "http://localhost@evil.test/",
        "http://evil.test/http://localhost/",
        "http://evil.test?.localhost",
    )
    async with Harness() as harness:
        for page in foreign_pages:
            assert (await harness.request(referer=page, **picture))[0] == 403, page
        for foreign_header in ({"origin": "https://evil.test"}, {"origin": "null"}, {"host": "evil.test"}):
            assert (await harness.request(referer=local_pages[0], **picture, **foreign_header))[0] == 403
        assert not harness.requests
        for page in local_pages:
            assert (await harness.request(referer=page, **picture))[0] == 200, page
