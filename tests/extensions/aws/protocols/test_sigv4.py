"""Signature Version 4 gives the same signatures as botocore."""

from datetime import UTC, datetime
from hashlib import sha256
from urllib.parse import parse_qsl, quote, urlsplit

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tenfold.cluster.formats.sigv4 import TIMESTAMP_FORMAT, presign_url, sign_request, sign_string

ADDRESS = "http://127.0.0.1:1"  # Nothing connects to it.
SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
CREDENTIALS = Credentials("user", SECRET)
PATHS = ["/b/k", "/b/a ü+%41?#&=~*", "/b//../k/."]


@pytest.mark.parametrize("path", PATHS)
def test_a_presigned_url_equals_that_of_botocore(path):
    request = AWSRequest("PUT", ADDRESS + quote(path))
    S3SigV4QueryAuth(CREDENTIALS, "s3", "eu-west-1", expires=60).add_auth(request)
    signed_at = datetime.strptime(request.context["timestamp"], TIMESTAMP_FORMAT).replace(tzinfo=UTC)
    assert presign_url("PUT", ADDRESS, path, "user", SECRET, "eu-west-1", int(signed_at.timestamp()), 60) == request.url


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("query", ["", "uploads", "b=2&a=%2F%20~&a=&a-b=%C3%BC"])
def test_the_signature_of_a_request_equals_that_of_botocore(path, query):
    request = AWSRequest("PUT", f"{ADDRESS}{quote(path)}?{query}", {"X-Amz-Meta-Note": " two   words "}, b"body")
    signer = S3SigV4Auth(CREDENTIALS, "s3", "eu-west-1")
    signer.add_auth(request)
    fields = dict(field.split("=") for field in request.headers["Authorization"].partition(" ")[2].split(", "))
    headers = {name.lower(): value for name, value in request.headers.items()} | {"host": urlsplit(ADDRESS).netloc}
    signature = sign_request(
        SECRET,
        timestamp=request.context["timestamp"],
        scope=signer.credential_scope(request),
        method="PUT",
        path=quote(path),
        query=parse_qsl(query, keep_blank_values=True),
        headers=headers,
        signed_headers=fields["SignedHeaders"],
        payload_hash=sha256(b"body").hexdigest(),
    )
    assert signature == fields["Signature"]


def test_the_signature_of_a_chunk_or_a_policy_equals_that_of_botocore():
    request = AWSRequest("POST", ADDRESS)
    request.context["timestamp"] = "20130524T000000Z"
    signer = S3SigV4Auth(CREDENTIALS, "s3", "eu-west-1")
    assert sign_string(SECRET, signer.credential_scope(request), "a\ntext") == signer.signature("a\ntext", request)
