"""The port that S3, SQS and DynamoDB share. None of them serves a request without a valid signature."""

import asyncio
from contextlib import closing, suppress
from datetime import UTC, datetime
from urllib.parse import urlsplit

import boto3
import pytest
from aiohttp import ClientSession
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from tenfold.cluster.formats.aws_signatures import verify_request
from tenfold.cluster.formats.sigv4 import presign_url
from tenfold.cluster.protocols import USER
from tests.extensions.aws.protocols.local_endpoint import SECRET, running_endpoint


@pytest.mark.parametrize("version", ["s3", "s3v4", "tenfold"])
def test_a_presigned_url_allows_only_the_signed_request_until_it_expires(version):
    address, now = "http://127.0.0.1:1", datetime.now(UTC).timestamp()
    if version == "tenfold":
        presigned = presign_url("PUT", address, "/b/a ü", "user", SECRET, "us-east-1", int(now), 60)
    else:
        session, config = boto3.Session("user", SECRET, region_name="us-east-1"), Config(signature_version=version)
        client = session.client("s3", endpoint_url=address, config=config)
        presigned = client.generate_presigned_url("put_object", {"Bucket": "b", "Key": "a ü"}, ExpiresIn=60)
        now = datetime.now(
            UTC
        ).timestamp()  # The lifetime counts from the signing, and creating a client takes seconds.
    url = urlsplit(presigned)

    def verify(method="PUT", path=url.path, query=url.query, now_s=now, **headers):
        headers = {name.replace("_", "-"): value for name, value in headers.items()} | {"host": "127.0.0.1:1"}
        return verify_request(method, path, query, headers, {"user": SECRET}, now_s)

    assert verify() == ""
    assert verify(now_s=now + 62) == "AccessDenied"
    assert verify(method="GET") == verify(path="/b/a") == verify(path="/c/a%20%C3%BC") == "SignatureDoesNotMatch"
    for position, character in enumerate(url.query):
        altered = url.query[:position] + ("A" if character != "A" else "B") + url.query[position + 1 :]
        with suppress(KeyError, ValueError):  # the endpoint rejects these too
            assert verify(query=altered) != "", altered
    assert verify(query=url.query + "&uploadId=1") == "SignatureDoesNotMatch"
    assert verify(x_amz_copy_source="/b/secret") in ("AccessDenied", "SignatureDoesNotMatch")


@pytest.mark.parametrize(
    ("secret", "expected"), [("", b"web pages of other hosts"), (SECRET, b"SignatureDoesNotMatch")]
)
async def test_cross_origin_requests_are_accepted_only_if_signatures_are_checked(secret, expected):
    path = f"/b/k?Signature=a&AWSAccessKeyId={USER}&Expires=9999999999"
    page = {"Origin": "http://page.example"}
    async with (
        running_endpoint(secret) as address,
        ClientSession() as session,
        session.get(address + path, headers=page) as response,
    ):
        assert expected in await response.read()


@pytest.mark.parametrize("target", ["AmazonSQS.ListQueues", "DynamoDB_20120810.ListTables"])
async def test_a_json_request_is_accepted_only_with_the_signed_body_and_the_right_secret(target):
    async with running_endpoint(SECRET) as address, ClientSession() as session:

        async def is_accepted(secret, body):
            request = AWSRequest("POST", f"{address}/", {"X-Amz-Target": target}, b"{}")
            SigV4Auth(Credentials(USER, secret), "sqs", "us-east-1").add_auth(request)
            async with session.post(request.url, headers=dict(request.headers), data=body) as response:
                return b"SignatureDoesNotMatch" not in await response.read()

        assert await is_accepted(SECRET, b"{}")
        assert not await is_accepted(SECRET, b"[]")
        assert not await is_accepted(SECRET[1:], b"{}")


@pytest.mark.parametrize(
    ("service", "path", "headers"),
    [
        ("iam", "/", {"Content-Type": "application/x-www-form-urlencoded"}),
        ("kinesis", "/", {"X-Amz-Target": "Kinesis_20131202.ListStreams"}),
        ("lambda", "/2015-03-31/functions", {}),
        ("s3control", "/v20180820/tags/arn", {"X-Amz-Account-Id": "000000000000"}),
    ],
)
async def test_a_request_for_another_service_is_refused_by_the_name_of_that_service(service, path, headers):
    async with running_endpoint(SECRET) as address, ClientSession() as session:
        request = AWSRequest("POST", address + path, headers, b"")
        SigV4Auth(Credentials(USER, SECRET), service, "us-east-1").add_auth(request)
        async with session.post(request.url, headers=dict(request.headers)) as response:
            assert response.status == (405 if service == "s3control" else 400)
            assert f"does not serve the AWS service '{service}'" in await response.text()


async def test_sts_names_the_caller_of_a_request_with_a_valid_signature():
    async with running_endpoint(SECRET) as address:

        def call(secret, operation):
            session = boto3.Session(USER, secret, region_name="eu-west-1")
            with closing(session.client("sts", endpoint_url=address)) as client:
                return getattr(client, operation)()

        identity = await asyncio.to_thread(call, SECRET, "get_caller_identity")
        assert (identity["Account"], identity["Arn"]) == ("000000000000", "arn:aws:iam::000000000000:user/tenfold")
        with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
            await asyncio.to_thread(call, SECRET[1:], "get_caller_identity")
        with pytest.raises(ClientError, match="does not serve the STS operation 'GetSessionToken'"):
            await asyncio.to_thread(call, SECRET, "get_session_token")
