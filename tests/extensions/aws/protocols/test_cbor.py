"""Kinesis in CBOR. The bytes are written by hand from RFC 8949."""

import json

import pytest
from aiohttp import ClientSession
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tenfold.cluster.protocols import USER
from tenfold.extensions.aws.protocols.aws import cbor
from tests.extensions.aws.protocols.local_endpoint import SECRET, running_endpoint

TIME = b"\xc1\x1b" + (1_700_000_000_123).to_bytes(8)


@pytest.mark.parametrize(
    ("encoded", "expected"),
    [
        (b"\xbf\x64Data\x42\x00\xff\x69Timestamp" + TIME + b"\xff", {"Data": "AP8=", "Timestamp": 1_700_000_000.123}),
        (b"\xa1\x61a\x9f\x01\x20\xf5\xf6\xf9\x3e\x00\x80\xff", {"a": [1, -1, True, None, 1.5, []]}),
        (b"\x82\x7f\x61a\x62\xc3\xbc\xff\x5f\x41\x00\x41\xff\xff", ["aü", "AP8="]),
    ],
)
def test_a_request_becomes_json(encoded, expected):
    assert json.loads(cbor.to_json(encoded)) == expected


def test_a_response_has_raw_blobs_and_timestamps_in_milliseconds():
    response = {"Records": [{"Data": "AP8=", "ATimestamp": 1_700_000_000.123}], "N": None, "B": False, "K": "Data"}
    expected = b"\xa4\x67Records\x81\xa2\x64Data\x42\x00\xff\x6aATimestamp" + TIME + b"\x61N\xf6\x61B\xf4\x61K\x64Data"
    assert cbor.from_json(json.dumps(response).encode()) == expected


@pytest.mark.parametrize(
    "encoded",
    [
        *(b"\xbf\x61a", b"\xa0\x00", b"\xff", b"\x1c", b"\xa1\x01\x01", b"\x61\xff", b"\xc2\x01", b"\xc1\x61a"),
        *(b"\x9b" + b"\xff" * 8, b"\x5b" + b"\xff" * 8, b"\x7f\x41a\xff", b"\x81" * 100_000, b"\xc1" * 100_000),
        b"\x5f" + b"\x40" * 101 + b"\xff",
        b"\x9f" + b"\x00" * 101 + b"\xff",
    ],
    ids=lambda encoded: encoded[:4].hex(),
)
def test_a_malformed_or_oversized_request_is_refused(encoded, monkeypatch):
    monkeypatch.setattr(cbor, "VALUES_MAX", 100)
    with pytest.raises(ValueError):
        cbor.to_json(encoded)


async def test_the_signature_covers_the_cbor_and_errors_are_in_cbor():
    headers = {"X-Amz-Target": "Kinesis_20131202.ListShards", "Content-Type": "application/x-amz-cbor-1.1"}
    async with running_endpoint(SECRET, services=["kinesis"]) as url, ClientSession() as session:
        for signed, sent, expected in [
            (b"\xa1\x63Odd\x01", b"\xa1\x63Odd\x01", "Odd is not a supported parameter"),
            (b"\xa1", b"\xa1", "not valid CBOR"),
            (b"\xa0", b"\xbf\xff", "signature does not match"),
        ]:
            request = AWSRequest("POST", f"{url}/", headers, signed)
            SigV4Auth(Credentials(USER, SECRET), "kinesis", "us-east-1").add_auth(request)
            async with session.post(url, data=sent, headers=dict(request.headers)) as response:
                assert response.content_type == headers["Content-Type"]
                assert expected in json.loads(cbor.to_json(await response.read()))["message"]
