"""The AWS port over HTTP/2."""

import json

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tenfold.cluster.protocols import USER
from tests.extensions.aws.protocols.local_endpoint import SECRET, running_endpoint
from tests.node.protocols.http.http2_client import connect


async def test_the_aws_port_accepts_a_signature_over_the_authority():
    class AuthorityAuth(SigV4Auth):
        """Signs as the JavaScript SDK does over HTTP/2."""

        def headers_to_sign(self, request):
            return {
                ":authority" if name == "host" else name: value
                for name, value in super().headers_to_sign(request).items()
            }

        def canonical_headers(self, headers):
            return "\n".join(f"{name}:{value}" for name, value in sorted(headers.items()))

    request = AWSRequest("POST", "http://localhost/", {"X-Amz-Target": "AmazonSQS.Unknown"}, b"{}")
    AuthorityAuth(Credentials(USER, SECRET), "sqs", "us-east-1").add_auth(request)
    assert "SignedHeaders=:authority;x-amz" in request.headers["Authorization"]
    headers = {name.lower(): value for name, value in request.headers.items()}
    async with running_endpoint(SECRET) as url, connect(url) as client:
        for body, changes, expected in [
            (b"{}", {}, "Unknown is not supported"),
            (b"{ }", {}, "signature does not match"),
            (b"{}", {"authority": "127.0.0.1"}, "signature does not match"),
            (b"{}", {"content-type": "application/x-amz-cbor-1.1"}, "CBOR is not supported"),
        ]:
            _, response = await client.post(body, **headers | changes)
            assert expected in json.loads(response)["message"]
        status, response = await client.post(b"", path="/bucket/key")
        assert status == 505 and b"Use HTTP/1.1" in response
