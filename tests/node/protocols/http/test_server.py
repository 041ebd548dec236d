"""The HTTP server that the protocol endpoints share."""

import pytest
from aiohttp.test_utils import make_mocked_request

from tenfold.node.protocols.http.server import Request


def test_a_plus_is_a_space_in_the_query_string_but_not_in_the_path():
    request = Request(make_mocked_request("GET", "/a+b/c%20d?q=golden+AND+ring&sum=1%2B1&two+words&empty=&=x"))
    assert request.path == "/a+b/c%20d"
    assert request.arguments == {"q": "golden AND ring", "sum": "1+1", "two words": "", "empty": ""}


def test_a_repeated_header_keeps_all_its_values():
    headers = [("X-Amz-Object-Attributes", "ETag"), ("x-amz-object-attributes", "ObjectSize")]
    request = Request(make_mocked_request("GET", "/", headers=headers))
    assert request.headers["x-amz-object-attributes"] == "ETag,ObjectSize"


async def test_a_body_that_is_announced_as_too_long_is_refused_before_it_is_requested():
    request = Request(make_mocked_request("PUT", "/", headers={"Content-Length": "11", "Expect": "100-continue"}))
    with pytest.raises(ValueError, match="over 10 bytes"):
        await request.read_body(10)
    assert request.awaits_continue
